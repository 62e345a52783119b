//! TLS for browsers, with a certificate that may be renewed at any time.

use anyhow::{Context, Result};
use axum::serve::Listener;
use moso_fs::text;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{Signal, SignalKind, signal};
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
        let read = |file: &Path| std::fs::read(file).and_then(|bytes| text::pem(&bytes)).with_context(|| named(file));
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(&read(&self.cert)?).collect();
        let chain = chain.with_context(|| named(&self.cert))?;
        let key = PrivateKeyDer::from_pem_slice(&read(&self.key)?).with_context(|| named(&self.key))?;
        let builder = ServerConfig::builder_with_provider(Arc::new(moso_tls::provider()));
        let config = builder.with_safe_default_protocol_versions()?.with_no_client_auth().with_single_cert(chain, key);
        Ok(TlsAcceptor::from(Arc::new(config.with_context(|| named(&self.cert))?)))
    }

    /// When the two files were written.
    fn written(&self) -> [Option<SystemTime>; 2] {
        [&self.cert, &self.key].map(|file| std::fs::metadata(file).and_then(|file| file.modified()).ok())
    }

    /// Reads the files again. If they are invalid, `acceptor` stays as it is.
    fn renew(&self, acceptor: &mut TlsAcceptor) {
        let line = match self.acceptor() {
            Ok(renewed) => {
                *acceptor = renewed;
                format!("loaded the certificate {}", self.cert.display())
            }
            Err(error) => format!("cannot reload the certificate; still using the old one: {error:#}"),
        };
        // The terminal may be closed.
        let _ = writeln!(io::stderr(), "moso: {line}");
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
        tokio::spawn(greet(listener, pair, acceptor, signal(SignalKind::hangup())?, send));
        Ok(Secured { greeted, address })
    }
}

async fn greet(
    listener: TcpListener,
    pair: Pair,
    mut acceptor: TlsAcceptor,
    mut hangup: Signal,
    send: mpsc::Sender<Greeted>,
) {
    let (slots, mut written) = (Arc::new(Semaphore::new(HANDSHAKES_MAX)), pair.written());
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = hangup.recv() => {
                written = pair.written();
                pair.renew(&mut acceptor);
                continue;
            }
        };
        let Ok((stream, from)) = accepted else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        if pair.written() != written {
            written = pair.written();
            pair.renew(&mut acceptor);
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
