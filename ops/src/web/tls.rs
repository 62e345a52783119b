//! TLS for browsers, with a certificate that may be renewed at any time.

use anyhow::{Context, Result};
use axum::serve::Listener;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// Maximum time for a browser's TLS handshake, and maximum number of concurrent handshakes.
const HANDSHAKE: Duration = Duration::from_secs(10);
const HANDSHAKES_MAX: usize = 256;
/// Pause after `accept` failed, most likely because the process is out of file descriptors.
const PAUSE: Duration = Duration::from_millis(100);

/// Files of a certificate with its chain, and of its private key.
pub struct Pair {
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl Pair {
    fn acceptor(&self) -> Result<TlsAcceptor> {
        let named = |file: &Path| file.display().to_string();
        let chain = CertificateDer::pem_file_iter(&self.cert).and_then(Iterator::collect);
        let chain = chain.with_context(|| named(&self.cert))?;
        let key = PrivateKeyDer::from_pem_file(&self.key).with_context(|| named(&self.key))?;
        let config = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key);
        Ok(TlsAcceptor::from(Arc::new(config.with_context(|| named(&self.cert))?)))
    }

    fn written(&self) -> Option<SystemTime> {
        std::fs::metadata(&self.cert).and_then(|file| file.modified()).ok()
    }
}

type Greeted = (TlsStream<TcpStream>, SocketAddr);

/// Connections whose handshake is complete.
pub struct Secured {
    greeted: mpsc::Receiver<Greeted>,
    address: SocketAddr,
}

impl Secured {
    pub fn start(listener: TcpListener, pair: Pair) -> Result<Secured> {
        let (acceptor, address) = (pair.acceptor()?, listener.local_addr()?);
        let (send, greeted) = mpsc::channel(HANDSHAKES_MAX);
        tokio::spawn(greet(listener, pair, acceptor, send));
        Ok(Secured { greeted, address })
    }
}

async fn greet(listener: TcpListener, pair: Pair, mut acceptor: TlsAcceptor, send: mpsc::Sender<Greeted>) {
    let (slots, mut written) = (Arc::new(Semaphore::new(HANDSHAKES_MAX)), pair.written());
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        if pair.written() != written {
            written = pair.written();
            match pair.acceptor() {
                Ok(renewed) => acceptor = renewed,
                Err(error) => eprintln!("moso: the old certificate stays in use: {error:#}"),
            }
        }
        let (acceptor, send) = (acceptor.clone(), send.clone());
        tokio::spawn(async move {
            let _slot = slot;
            if let Ok(Ok(stream)) = timeout(HANDSHAKE, acceptor.accept(stream)).await {
                let _ = send.send((stream, from)).await;
            }
        });
    }
}

impl Listener for Secured {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> Greeted {
        match self.greeted.recv().await {
            Some(greeted) => greeted,
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}
