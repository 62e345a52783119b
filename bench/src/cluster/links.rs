//! The links between nodes: one TCP proxy for each ordered pair, so that each direction can be cut, slowed or reset.
//! Nodes are given the proxies' addresses instead of each other's.
//!
//! On a connection that node A dials to B, A's messages flow forward and B's replies flow back. So whatever A sends to
//! B passes the proxy A→B forward and the proxy B→A backward.

use anyhow::{Context, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

const READ_BYTES: usize = 64 * 1024;
/// Maximum number of chunks in transit on a slow link. Beyond that the reader waits, as with a full window.
const PIECES_MAX: usize = 1_024;
/// Time limit for connecting to a node that is down. On loopback, that usually fails at once.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after the listener failed, for example because too many files were open.
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The state of one direction of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkState {
    /// Nothing passes. Data waits, as in a network that loses packets, and arrives once the link is mended, unless the
    /// connection was given up before.
    pub cut: bool,
    pub delay: Duration,
    /// Of each connection; 0: unlimited.
    pub bytes_per_s: u64,
}

/// The proxies between all nodes. Dropping the value ends them.
#[derive(Debug)]
pub struct Links {
    pub nodes: u32,
    /// By the node that connects and the one it connects to.
    proxies: BTreeMap<(u32, u32), Proxy>,
}

impl Links {
    /// `distance`: the delay of each direction of a link that is not impaired.
    pub async fn open(nodes: u32, distance: impl Fn(u32, u32) -> Duration) -> Result<Links> {
        let mut proxies = BTreeMap::new();
        for from in 1..=nodes {
            for to in (1..=nodes).filter(|&to| to != from) {
                proxies.insert((from, to), Proxy::open(distance(from, to)).await?);
            }
        }
        Ok(Links { nodes, proxies })
    }

    /// Applies to everything that `from` sends to `to`.
    pub fn set(&self, from: u32, to: u32, state: LinkState) {
        if let Some(proxy) = self.proxies.get(&(from, to)) {
            proxy.link.forward.send_replace(state);
        }
        if let Some(proxy) = self.proxies.get(&(to, from)) {
            proxy.link.back.send_replace(state);
        }
    }

    pub fn others(&self, node: u32) -> impl Iterator<Item = u32> + use<> {
        (1..=self.nodes).filter(move |&other| other != node)
    }

    pub fn reset_pair(&self, a: u32, b: u32) {
        [(a, b), (b, a)].iter().filter_map(|pair| self.proxies.get(pair)).for_each(Proxy::reset);
    }

    pub fn mend(&self) {
        self.proxies.keys().for_each(|&(from, to)| self.set(from, to, LinkState::default()));
    }

    /// Connects the proxy for `from` and `to` to the real address, and returns the address to dial.
    pub fn route(&self, from: u32, to: u32, real: &str) -> String {
        let Some(proxy) = self.proxies.get(&(from, to)) else { return real.to_owned() };
        proxy.route(real)
    }
}

impl moso_local::Hooks for Links {
    fn peer_address(&self, from: u32, to: u32, real: &str) -> String {
        self.route(from, to, real)
    }
}

#[derive(Debug, Default)]
struct Link {
    /// The node's real address; empty until it is known.
    target: Mutex<String>,
    /// Delay of each direction, besides that of its state.
    distance: Duration,
    forward: watch::Sender<LinkState>,
    back: watch::Sender<LinkState>,
    reset: watch::Sender<u64>,
}

/// Forwards each connection that it accepts to the other node. Dropping the proxy ends all its connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    link: Arc<Link>,
    listener: JoinHandle<()>,
}

impl Proxy {
    pub async fn open(distance: Duration) -> Result<Proxy> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.context("cannot start a proxy on the loopback interface")?;
        let (address, link) = (listener.local_addr()?, Arc::new(Link { distance, ..Link::default() }));
        let listener = tokio::spawn(listen(listener, link.clone()));
        Ok(Proxy { address, link, listener })
    }

    /// Connects the proxy to the real address, and returns the address to dial.
    pub fn route(&self, real: &str) -> String {
        *self.link.target.lock() = real.to_owned();
        self.address.to_string()
    }

    fn reset(&self) {
        self.link.reset.send_modify(|count| *count += 1);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.listener.abort();
        // Ends the connections, which keep the link but not the proxy alive.
        self.reset();
    }
}

async fn listen(listener: TcpListener, link: Arc<Link>) {
    loop {
        match listener.accept().await {
            Ok((near, _)) => drop(tokio::spawn(serve(near, link.clone()))),
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_PAUSE).await,
        }
    }
}

/// Serves a connection until either side closes it or it is reset.
async fn serve(mut near: TcpStream, link: Arc<Link>) {
    let mut reset = link.reset.subscribe();
    let (mut forward, mut back) = (link.forward.subscribe(), link.back.subscribe());
    let dial = async {
        // A TCP handshake needs both directions.
        clear(&mut forward).await;
        clear(&mut back).await;
        let target = link.target.lock().clone();
        tokio::time::timeout(DIAL_TIMEOUT, TcpStream::connect(target)).await.ok()?.ok()
    };
    let far = tokio::select! {
        far = dial => far,
        _ = reset.changed() => None,
    };
    let Some(mut far) = far else { return close_hard(&near) };
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    let ((near_read, near_write), (far_read, far_write)) = (near.split(), far.split());
    let was_reset = tokio::select! {
        () = pass(near_read, far_write, forward, link.distance) => false,
        () = pass(far_read, near_write, back, link.distance) => false,
        _ = reset.changed() => true,
    };
    if was_reset {
        close_hard(&near);
        close_hard(&far);
    }
}

/// Makes the stream end with a reset, instead of an orderly end, once it is dropped.
fn close_hard(stream: &TcpStream) {
    // If the option cannot be set the socket closes gracefully, which also ends the connection.
    let _ = stream.set_zero_linger();
}

async fn clear(state: &mut watch::Receiver<LinkState>) {
    // The sender lives as long as the link.
    let _ = state.wait_for(|state| !state.cut).await;
}

async fn pass(mut read: ReadHalf<'_>, mut write: WriteHalf<'_>, state: watch::Receiver<LinkState>, distance: Duration) {
    let (pieces, mut due) = mpsc::channel::<(Instant, Vec<u8>)>(PIECES_MAX);
    let mut cut = state.clone();
    let reading = async move {
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(length @ 1..) = read.read(&mut buffer).await {
            let delay = distance + state.borrow().delay;
            if pieces.send((Instant::now() + delay, buffer[..length].to_vec())).await.is_err() {
                return;
            }
            let micros = (length as u64 * 1_000_000).checked_div(state.borrow().bytes_per_s);
            if let Some(micros) = micros {
                tokio::time::sleep(Duration::from_micros(micros)).await;
            }
        }
    };
    let writing = async {
        while let Some((at, piece)) = due.recv().await {
            tokio::time::sleep_until(at).await;
            clear(&mut cut).await;
            if write.write_all(&piece).await.is_err() {
                return;
            }
        }
    };
    // A reader that ended leaves its last bytes to the writer.
    let mut writing = std::pin::pin!(writing);
    tokio::select! {
        () = reading => writing.await,
        () = &mut writing => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    /// How long to wait for what must not arrive.
    const WHILE: Duration = Duration::from_millis(300);
    /// Upper bound for what must arrive, even on a busy machine.
    const LONG: Duration = Duration::from_secs(10);

    /// A node that counts the bytes it receives, and answers each with the next.
    async fn node() -> (String, Arc<AtomicU32>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let heard = Arc::new(AtomicU32::new(0));
        let counter = heard.clone();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let counter = counter.clone();
                tokio::spawn(async move {
                    while let Ok(byte) = stream.read_u8().await {
                        counter.fetch_add(1, SeqCst);
                        let _ = stream.write_u8(byte + 1).await;
                    }
                });
            }
        });
        (address, heard)
    }

    async fn dial() -> (Links, TcpStream) {
        let links = Links::open(2, |_, _| Duration::ZERO).await.unwrap();
        let stream = TcpStream::connect(links.route(1, 2, &node().await.0)).await.unwrap();
        (links, stream)
    }

    async fn ask(stream: &mut TcpStream, byte: u8) -> std::io::Result<u8> {
        stream.write_u8(byte).await?;
        stream.read_u8().await
    }

    async fn answered(stream: &mut TcpStream, time: Duration) -> bool {
        matches!(tokio::time::timeout(time, ask(stream, 1)).await, Ok(Ok(_)))
    }

    #[tokio::test]
    async fn what_a_node_says_is_cut_on_both_connections_and_nothing_else() {
        let links = Links::open(2, |_, _| Duration::ZERO).await.unwrap();
        let ((one, heard_by_one), (two, heard_by_two)) = (node().await, node().await);
        let mut to_two = TcpStream::connect(links.route(1, 2, &two)).await.unwrap();
        let mut to_one = TcpStream::connect(links.route(2, 1, &one)).await.unwrap();
        assert!(answered(&mut to_two, LONG).await && answered(&mut to_one, LONG).await);
        links.set(1, 2, LinkState { cut: true, ..LinkState::default() });
        assert!(!answered(&mut to_two, WHILE).await, "what 1 says on its own connection");
        assert!(!answered(&mut to_one, WHILE).await, "what 1 answers on that of 2");
        let heard = async {
            while heard_by_one.load(SeqCst) < 2 {
                tokio::time::sleep(WHILE / 10).await;
            }
        };
        tokio::time::timeout(LONG, heard).await.unwrap();
        assert_eq!((heard_by_one.load(SeqCst), heard_by_two.load(SeqCst)), (2, 1), "1 still hears 2");
        let mut new = TcpStream::connect(links.route(1, 2, &two)).await.unwrap();
        assert!(!answered(&mut new, WHILE).await, "a new connection");
        links.mend();
        for stream in [&mut to_two, &mut to_one, &mut new] {
            assert!(matches!(tokio::time::timeout(LONG, stream.read_u8()).await, Ok(Ok(2))));
        }
        assert_eq!(links.route(3, 1, "x:1"), "x:1", "no link");
    }

    #[tokio::test]
    async fn a_slow_link_delays() {
        let (links, mut stream) = dial().await;
        let slow = LinkState { delay: WHILE / 2, ..LinkState::default() };
        links.set(1, 2, slow);
        links.set(2, 1, slow);
        let started = Instant::now();
        assert_eq!(ask(&mut stream, 1).await.unwrap(), 2);
        assert!(started.elapsed() >= WHILE, "{:?}", started.elapsed());
    }

    #[tokio::test]
    async fn a_mended_link_keeps_its_distance() {
        let links = Links::open(2, |_, _| WHILE / 2).await.unwrap();
        let mut stream = TcpStream::connect(links.route(1, 2, &node().await.0)).await.unwrap();
        links.mend();
        let started = Instant::now();
        assert_eq!(ask(&mut stream, 1).await.unwrap(), 2);
        assert!(started.elapsed() >= WHILE, "{:?}", started.elapsed());
    }

    #[tokio::test]
    async fn a_reset_ends_connections_and_lets_new_ones_in() {
        let (links, mut stream) = dial().await;
        assert_eq!(ask(&mut stream, 1).await.unwrap(), 2);
        links.reset_pair(2, 1);
        let error = stream.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        let mut stream = TcpStream::connect(links.proxies[&(1, 2)].address).await.unwrap();
        assert_eq!(ask(&mut stream, 3).await.unwrap(), 4);
    }

    #[tokio::test]
    async fn a_node_that_is_down_refuses() {
        let links = Links::open(2, |_, _| Duration::ZERO).await.unwrap();
        // Bound without listening, so that no other program gets the port.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let free = socket.local_addr().unwrap();
        let mut stream = TcpStream::connect(links.route(1, 2, &free.to_string())).await.unwrap();
        assert!(stream.read_u8().await.is_err());
    }
}
