//! Accepts connections, and does their TLS handshakes concurrently, so that a silent client does not delay others.

use super::connection::Connection;
use super::limiter::ConnectionPermit;
use crate::net::tls::{MaybeTlsStream, Port, Tls};
use crate::serve::gate::connection::{Guarded, Use};
use crate::serve::gate::limiter::ConnectionLimiter;
use moso_base::supervisor::essential_until;
use moso_proto::corked::Corked;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};

/// Small replies to one connection share a write of up to this size.
const WRITE_BYTES: usize = 32 << 10;

/// Maximum concurrent handshakes at a port, about 40 KiB each. Further connections wait in the system's queue.
const HANDSHAKES_MAX: usize = 1_024;
/// Timeout of a handshake, which takes a few round trips and a signature on a busy node.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum connections that wait to be served after their handshake.
const WAITING_MAX: usize = 16;

/// Handshakes that did not succeed.
#[derive(Debug, Default)]
pub struct Counts {
    /// Connections without TLS, with an old version of it, or with an untrusted certificate.
    pub failed: AtomicU64,
    /// TLS handshakes that took too long.
    pub slow: AtomicU64,
}

impl Port {
    fn used(self) -> Use {
        match self {
            Port::Http => Use::Pages,
            Port::Api | Port::Peer => Use::Calls,
        }
    }
}

/// Incoming connections of a port.
pub struct Incoming {
    connections: mpsc::Receiver<Guarded<MaybeTlsStream>>,
}

impl Incoming {
    /// Accepts connections to `listener` that `limiter` admits, in plain text without `tls`. Stops when dropped.
    pub fn start(
        listener: TcpListener,
        limiter: Arc<ConnectionLimiter>,
        tls: Option<Arc<Tls>>,
        port: Port,
        counts: Arc<Counts>,
    ) -> Self {
        let (send, connections) = mpsc::channel(WAITING_MAX);
        let served = send.clone();
        let accept = async move {
            let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
            loop {
                let handshake = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
                let (stream, permit) = tokio::select! {
                    accepted = limiter.accept(&listener) => accepted,
                    () = send.closed() => return,
                };
                let Some(tls) = tls.clone() else {
                    if send.send(guard(MaybeTlsStream::plain(stream), port.used(), permit)).await.is_err() {
                        return;
                    }
                    continue;
                };
                let (send, counts) = (send.clone(), counts.clone());
                tokio::spawn(async move {
                    if let Some(connection) = accept_tls(&tls, port, stream, &counts).await {
                        let _ = send.send(guard(connection, port.used(), permit)).await;
                    }
                    drop(handshake);
                });
            }
        };
        tokio::spawn(essential_until("acceptor", accept, move || served.is_closed()));
        Incoming { connections }
    }

    pub async fn next(&mut self) -> Guarded<MaybeTlsStream> {
        match self.connections.recv().await {
            Some(connection) => connection,
            // The runtime is shutting down.
            None => std::future::pending().await,
        }
    }

    /// The connections for the gRPC server. Those that are [direct](moso_proto::direct) go to `serve_direct`.
    pub fn for_grpc(
        self,
        serve_direct: impl Fn(Guarded<MaybeTlsStream>),
    ) -> impl Stream<Item = io::Result<Corked<Guarded<MaybeTlsStream>>>> {
        ReceiverStream::new(self.connections).filter_map(move |connection| {
            if connection.io().is_direct() {
                serve_direct(connection);
                return None;
            }
            Some(Ok(Corked::new(connection, WRITE_BYTES)))
        })
    }
}

async fn accept_tls(tls: &Tls, port: Port, stream: TcpStream, counts: &Counts) -> Option<MaybeTlsStream> {
    let address = stream.peer_addr().ok();
    let handshake = async {
        // In a long queue most clients have given up, and signing for them would keep the queue long.
        if stream.ready(tokio::io::Interest::READABLE).await?.is_read_closed() {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
        }
        tls.acceptor(port).accept(stream).await
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(stream)) => Some(MaybeTlsStream::tls(TlsStream::Server(stream), address)),
        Ok(Err(error)) => {
            counts.failed.fetch_add(1, Ordering::Relaxed);
            tracing::debug!(?port, %error, "a TLS handshake failed");
            None
        }
        Err(_) => {
            counts.slow.fetch_add(1, Ordering::Relaxed);
            None
        }
    }
}

/// Sets time limits for an admitted connection.
fn guard(stream: MaybeTlsStream, kind: Use, permit: ConnectionPermit) -> Guarded<MaybeTlsStream> {
    let connection = Connection::new(permit.gate().clone(), kind, stream.caller().clone());
    Guarded::new(stream, connection, permit)
}
