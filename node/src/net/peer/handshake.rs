//! The beginning of a connection: the caller proves who it is, and says whom it wants to reach.

use super::PeerConfig;
use super::frame::{Frame, FrameReader, Handshake, ReadError};
use crate::net::connect_any;
use crate::net::tls::{MaybeTlsStream, ReadSide, WriteSide};
use bytes::BytesMut;
use moso_base::limits::{PEER_CONNECT_TIMEOUT, PEER_HANDSHAKE_TIMEOUT};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, lookup_host};

/// The other side's handshake, and the connection.
pub(super) type Greeted = (Handshake, FrameReader<ReadSide>, WriteSide);

/// Why one node refuses another.
pub(super) struct Refusal {
    pub reason: String,
    /// Whether the refused node is known with another data directory.
    pub has_lost_data: bool,
}

impl From<String> for Refusal {
    fn from(reason: String) -> Self {
        Refusal { reason, has_lost_data: false }
    }
}

pub(super) enum Failure {
    /// There is no connection.
    Closed,
    /// The other side has accepted the connection, but does not answer.
    Silent,
    /// The other side is not the right node, for this reason.
    Stranger(String),
    /// The other side has refused this node.
    Refused(Refusal),
    /// The other side has sent what no node sends.
    Malformed(&'static str),
}

/// Connects to a node, and waits for its answer to this node's handshake.
pub(super) async fn connect(own: &PeerConfig, node: u32, at: &str) -> Result<Greeted, Failure> {
    let addresses = in_time(PEER_CONNECT_TIMEOUT, lookup_host(at)).await.ok_or(Failure::Closed)?;
    let stream = connect_any(addresses.map_err(|_| Failure::Closed)?).await.map_err(|_| Failure::Closed)?;
    stream.set_nodelay(true).map_err(|_| Failure::Closed)?;
    let stream = match &own.tls {
        None => MaybeTlsStream::plain(stream),
        Some(tls) => match in_time(PEER_HANDSHAKE_TIMEOUT, tls.connect_peer(stream)).await.ok_or(Failure::Silent)? {
            Ok((shown, stream)) if shown == node => stream,
            Ok((shown, _)) => {
                return Err(Failure::Stranger(format!("{at} has the certificate of node {shown}, not of node {node}")));
            }
            Err(reason) => return Err(Failure::Stranger(format!("{at}: {reason}"))),
        },
    };
    let (reader, mut writer) = stream.into_split();
    let mut reader = FrameReader::new(reader);
    let exchange = async {
        send(&mut writer, Frame::Hello(own.handshake(node))).await?;
        reader.next().await
    };
    match in_time(PEER_HANDSHAKE_TIMEOUT, exchange).await.ok_or(Failure::Silent)? {
        Ok(Frame::Ack(handshake)) if handshake.node == node => Ok((handshake, reader, writer)),
        Ok(Frame::Ack(Handshake { node: other, .. })) => {
            Err(Failure::Stranger(format!("{at} identified itself as node {other}, but node {node} was expected")))
        }
        Ok(Frame::Refused(reason)) => Err(Failure::Refused(reason.into())),
        Ok(Frame::Lost(reason)) => Err(Failure::Refused(Refusal { reason, has_lost_data: true })),
        Ok(_) => Err(Failure::Stranger(format!("{at} did not respond like a moso node"))),
        Err(ReadError::Malformed(reason)) => Err(Failure::Malformed(reason)),
        Err(ReadError::Closed) => Err(Failure::Closed),
    }
}

/// Reads the handshake of an incoming connection. The caller must answer it.
pub(super) async fn accept(own: &PeerConfig, stream: TcpStream) -> Result<Greeted, Failure> {
    stream.set_nodelay(true).map_err(|_| Failure::Closed)?;
    let (shown, stream) = match &own.tls {
        None => (None, MaybeTlsStream::plain(stream)),
        Some(tls) => {
            let silent = || Err("an incoming connection has no valid certificate".to_owned());
            let accepted = in_time(PEER_HANDSHAKE_TIMEOUT, tls.accept_peer(stream)).await.unwrap_or_else(silent);
            accepted.map(|(node, stream)| (Some(node), stream)).map_err(Failure::Stranger)?
        }
    };
    let (reader, mut writer) = stream.into_split();
    let mut reader = FrameReader::new(reader);
    let handshake = match in_time(PEER_HANDSHAKE_TIMEOUT, reader.next()).await {
        Some(Ok(Frame::Hello(handshake))) => handshake,
        Some(Ok(_)) => return Err(Failure::Malformed("a frame before its handshake")),
        Some(Err(ReadError::Malformed(reason))) => return Err(Failure::Malformed(reason)),
        Some(Err(ReadError::Closed)) => return Err(Failure::Closed),
        None => return Err(Failure::Silent),
    };
    let node = handshake.node;
    if let Some(shown) = shown.filter(|shown| *shown != node) {
        let reason =
            format!("the certificate belongs to node {shown}, but the handshake claims to be from node {node}");
        return Err(refuse(&mut writer, reason.into()).await);
    }
    Ok((handshake, reader, writer))
}

/// Answers a handshake that has passed all checks.
pub(super) async fn acknowledge(own: &PeerConfig, writer: &mut WriteSide, to: u32) -> Result<(), Failure> {
    let sent = in_time(PEER_HANDSHAKE_TIMEOUT, send(writer, Frame::Ack(own.handshake(to)))).await;
    sent.and_then(Result::ok).ok_or(Failure::Closed)
}

/// Tells the caller why it is refused, if it still listens.
pub(super) async fn refuse(writer: &mut WriteSide, Refusal { reason, has_lost_data }: Refusal) -> Failure {
    let frame = if has_lost_data { Frame::Lost(reason.clone()) } else { Frame::Refused(reason.clone()) };
    let _ = in_time(PEER_HANDSHAKE_TIMEOUT, send(writer, frame)).await;
    Failure::Stranger(reason)
}

async fn send(writer: &mut WriteSide, frame: Frame) -> std::io::Result<()> {
    let mut out = BytesMut::new();
    frame.encode(&mut out);
    writer.write_all(&out).await?;
    writer.flush().await
}

/// `None` if it takes longer than `limit`.
async fn in_time<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(limit, future).await.ok()
}
