//! Opens connections to nodes.

use crate::error::{Error, Result};
use crate::net::tls::{Bearer, Tls, TlsStream, connect};
use crate::options::ClientOptions;
use futures::TryFutureExt;
use hyper_util::rt::TokioIo;
use moso_proto::MESSAGE_BYTES_MAX;
use moso_proto::corked::Corked;
use moso_proto::direct::{self, Direct, Record};
use moso_proto::v1::NodeFrame;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::AsyncWrite;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

/// Time limit for connecting, which takes far less on a working network.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// It doubles this often while no node answers. They may be busy with a crowd of other clients, and giving up early
/// would only make them repeat the handshakes.
const CONNECT_DOUBLINGS_MAX: u32 = 2;
/// A silent connection with calls is probed after this time, and closed if it stays silent for another [`PROBE_TIMEOUT`].
/// Together this is less than the shortest lease (15 s).
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// A direct connection is closed up to two seconds after it has been silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// HTTP/2 flow-control window of a stream, bytes: room for a full message. A connection's window holds several.
const STREAM_WINDOW: u32 = 4 * 1024 * 1024;
const CONNECTION_WINDOW: u32 = 16 * 1024 * 1024;
/// Size of a write in either direction, bytes. Each wakes the other side.
const WRITE_BYTES: usize = 128 * 1024;

/// A connection to a node that adds the caller's credentials to each call.
pub(crate) type Connection = InterceptedService<Channel, Bearer>;

/// Creates connections to nodes.
#[derive(Clone, Default)]
pub(crate) struct Connector {
    pub tls: Option<Tls>,
    pub bearer: Bearer,
    /// Timeouts since a node last answered.
    pub timeouts: Arc<AtomicU32>,
}

impl Connector {
    pub fn new(options: &ClientOptions) -> Result<Self> {
        if options.tls.is_none() && options.token.is_some() {
            return Err(Error::invalid("a token requires an encrypted connection: set the cluster's CA certificate"));
        }
        let tls = options.tls.clone().map(Tls::new).transpose()?;
        Ok(Connector { tls, bearer: Bearer::new(options.token.as_ref())?, ..Connector::default() })
    }

    /// Creates a connection to the node at this address.
    pub fn to(&self, address: &str) -> Result<Connection> {
        let endpoint = endpoint(address)?;
        let (address, timeouts): (Arc<str>, _) = (address.into(), self.timeouts.clone());
        let channel = match self.tls.clone() {
            None => endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
                in_time(timeouts.clone(), connect(address.clone())).map_ok(corked)
            })),
            Some(tls) => endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
                in_time(timeouts.clone(), tls.clone().connect(address.clone())).map_ok(corked)
            })),
        };
        Ok(InterceptedService::new(channel, self.bearer.clone()))
    }

    /// Opens a direct connection for a session, and waits until the node has accepted the caller.
    pub async fn direct(&self, address: Arc<str>) -> io::Result<Direct<TlsStream>> {
        let refused = || io::Error::new(io::ErrorKind::Unsupported, "only gRPC is served at this address");
        let stream = self.tls.clone().ok_or_else(refused)?.connect_for(direct::ALPN, address).await?;
        if stream.get_ref().1.alpn_protocol() != Some(direct::ALPN) {
            return Err(refused());
        }
        let mut direct = Direct::new(stream, SILENCE_MAX);
        direct.queue_text(self.bearer.value().as_ref().and_then(|value| value.to_str().ok()).unwrap_or_default());
        match poll_fn(|context| direct.poll_read::<NodeFrame>(context, MESSAGE_BYTES_MAX)).await? {
            Some(Record::Text(reason)) if reason.is_empty() => Ok(direct),
            Some(Record::Text(reason)) => Err(io::Error::other(reason)),
            _ => Err(refused()),
        }
    }
}

async fn in_time<IO>(timeouts: Arc<AtomicU32>, connecting: impl Future<Output = io::Result<IO>>) -> io::Result<IO> {
    let before = timeouts.load(Relaxed);
    let time = CONNECT_TIMEOUT * (1 << before);
    tokio::time::timeout(time, connecting).await.unwrap_or_else(|_| {
        timeouts.store(CONNECT_DOUBLINGS_MAX.min(before + 1), Relaxed);
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("no connection within {time:?}")))
    })
}

fn corked<IO: AsyncWrite + Unpin>(stream: IO) -> TokioIo<Corked<IO>> {
    TokioIo::new(Corked::new(stream, WRITE_BYTES))
}

fn endpoint(address: &str) -> Result<Endpoint> {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    if host.is_empty() || port.parse::<u16>().is_err() {
        return Err(Error::invalid(format!("{address:?} is not a valid host:port")));
    }
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|e| Error::invalid(format!("{address:?} is not a valid host:port: {e}")))?;
    Ok(endpoint
        .max_frame_size(WRITE_BYTES as u32)
        .http2_keep_alive_interval(PROBE_INTERVAL)
        .keep_alive_timeout(PROBE_TIMEOUT)
        // After a few failovers, a worker has an idle connection to every node. Probing these would triple the nodes' load.
        .keep_alive_while_idle(false)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::pool::Pool;

    #[tokio::test(start_paused = true)]
    async fn connecting_gets_more_time_until_a_node_answers() {
        let connector = Connector::default();
        let pool = Pool::new(vec!["a:1".into()], true, connector.clone()).unwrap();
        let waited_s = async || {
            let began = tokio::time::Instant::now();
            in_time::<()>(connector.timeouts.clone(), std::future::pending()).await.unwrap_err();
            began.elapsed().as_secs()
        };
        assert_eq!([waited_s().await, waited_s().await, waited_s().await, waited_s().await], [2, 4, 8, 8]);
        pool.mark_up("a:1");
        assert_eq!(waited_s().await, 2);
    }
}
