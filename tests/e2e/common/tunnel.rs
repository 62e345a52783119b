//! A TCP relay that can cut its connections, or stall large transfers halfway.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::io::{self, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;

/// How much of a connection passes in each direction before it can stall.
pub const STALL_AFTER_BYTES: u64 = 500_000;

pub struct Tunnel {
    pub address: SocketAddr,
    pub is_cut: watch::Sender<bool>,
    pub stalls: watch::Sender<bool>,
    stalled: AtomicUsize,
}

impl Tunnel {
    pub async fn to(target: impl ToString) -> Arc<Tunnel> {
        Tunnel::open(Ipv4Addr::LOCALHOST.into(), Some(target.to_string().parse().unwrap())).await
    }

    /// Connects from the address `source`. Without a target, this is an HTTPS proxy for servers on loopback.
    pub async fn open(source: IpAddr, target: Option<SocketAddr>) -> Arc<Tunnel> {
        let (listener, (is_cut, stalls, stalled)) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), Default::default());
        let tunnel = Arc::new(Tunnel { address: listener.local_addr().unwrap(), is_cut, stalls, stalled });
        let own = tunnel.clone();
        tokio::spawn(async move {
            loop {
                tokio::spawn(own.clone().serve(listener.accept().await.unwrap().0, source, target));
            }
        });
        tunnel
    }

    /// The number of transfers that have reached the point where they stall.
    pub fn stalled(&self) -> usize {
        self.stalled.load(Relaxed)
    }

    async fn serve(self: Arc<Self>, mut near: TcpStream, source: IpAddr, target: Option<SocketAddr>) -> io::Result<()> {
        let target = match target {
            Some(target) => target,
            None => accept_connect(&mut near).await?,
        };
        let socket = TcpSocket::new_v4()?;
        socket.bind((source, 0).into())?;
        let (mut far, mut is_cut) = (socket.connect(target).await?, self.is_cut.subscribe());
        let ((from_near, to_near), (from_far, to_far)) = (near.split(), far.split());
        tokio::select! {
            biased;
            _ = is_cut.wait_for(|is_cut| *is_cut) => {}
            _ = futures::future::join(self.pass(from_near, to_far), self.pass(from_far, to_near)) => {}
        }
        Ok(())
    }

    async fn pass(&self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
        if io::copy(&mut (&mut from).take(STALL_AFTER_BYTES), &mut to)
            .await
            .is_ok_and(|bytes| bytes == STALL_AFTER_BYTES)
        {
            self.stalled.fetch_add(1, Relaxed);
            self.stalls.subscribe().wait_for(|stalls| !stalls).await.unwrap();
            // A reset ends the transfer like a close.
            let _ = io::copy(&mut from, &mut to).await;
        }
        to.shutdown().await
    }
}

/// Answers `CONNECT HOST:PORT`.
async fn accept_connect(client: &mut TcpStream) -> io::Result<SocketAddr> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(client.read_u8().await?.into());
    }
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    Ok((Ipv4Addr::LOCALHOST, head.split([' ', ':']).nth(2).unwrap().parse().unwrap()).into())
}
