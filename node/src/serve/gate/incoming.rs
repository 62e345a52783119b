//! Accepts connections, and does their TLS handshakes concurrently, so that a silent client does not delay others.

use crate::net::tls::{Line, Port, Tls};
use crate::serve::gate::door::Door;
use crate::serve::gate::line::{Guarded, Use};
use futures::Stream;
use moso_proto::corked::Corked;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsStream;

/// Small replies to one connection share a write of up to this size.
const WRITE_BYTES: usize = 32 << 10;

/// Maximum concurrent handshakes at a port, about 40 KiB each. Further connections wait in the system's queue.
const GREETINGS_MAX: usize = 1_024;
/// Timeout of a handshake, which takes a few round trips and a signature on a busy node.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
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
    lines: mpsc::Receiver<Guarded<Line>>,
}

impl Incoming {
    /// Accepts connections to `listener` that `door` admits, in plain text without `tls`. Stops when dropped.
    pub fn start(
        listener: TcpListener,
        door: Arc<Door>,
        tls: Option<Arc<Tls>>,
        port: Port,
        counts: Arc<Counts>,
    ) -> Self {
        let (send, lines) = mpsc::channel(WAITING_MAX);
        tokio::spawn(async move {
            let places = Arc::new(Semaphore::new(GREETINGS_MAX));
            loop {
                let greeting = places.clone().acquire_owned().await.expect("the semaphore is never closed");
                let (stream, place) = tokio::select! {
                    accepted = door.accept(&listener) => accepted,
                    () = send.closed() => return,
                };
                let Some(tls) = tls.clone() else {
                    if send.send(door.guard(Line::plain(stream), port.used(), place)).await.is_err() {
                        return;
                    }
                    continue;
                };
                let (send, counts, door) = (send.clone(), counts.clone(), door.clone());
                tokio::spawn(async move {
                    if let Some(line) = greet(&tls, port, stream, &counts).await {
                        let _ = send.send(door.guard(line, port.used(), place)).await;
                    }
                    drop(greeting);
                });
            }
        });
        Incoming { lines }
    }

    pub async fn next(&mut self) -> Guarded<Line> {
        match self.lines.recv().await {
            Some(line) => line,
            // The runtime is shutting down.
            None => std::future::pending().await,
        }
    }
}

async fn greet(tls: &Tls, port: Port, stream: TcpStream, counts: &Counts) -> Option<Line> {
    match tokio::time::timeout(GREETING_TIMEOUT, tls.acceptor(port).accept(stream)).await {
        Ok(Ok(stream)) => Some(Line::tls(TlsStream::Server(stream))),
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

/// For the gRPC server.
impl Stream for Incoming {
    type Item = io::Result<Corked<Guarded<Line>>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.lines.poll_recv(context).map(|line| line.map(|line| Ok(Corked::new(line, WRITE_BYTES))))
    }
}
