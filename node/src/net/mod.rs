//! Connections: TLS for all ports, messages between nodes, and calls of other servers.

pub mod mail;
pub mod notification;
pub mod notifier;
pub mod peer;
pub mod runtime;
pub mod tls;
pub mod web;
pub mod woken;

use moso_base::limits::PEER_CONNECT_TIMEOUT;
use std::io;
use std::net::SocketAddr;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Connects to the first address of a host that answers in time.
pub(crate) async fn connect_any(addresses: impl Iterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    for address in addresses {
        match timeout(PEER_CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            // A timeout or a refusal says more about the host than an address that this machine cannot use.
            Ok(Err(_)) if matches!(failure.kind(), io::ErrorKind::TimedOut | io::ErrorKind::ConnectionRefused) => {}
            Ok(Err(error)) => failure = error,
            Err(late) => failure = late.into(),
        }
    }
    Err(failure)
}
