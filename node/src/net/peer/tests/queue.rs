use super::cluster::*;
use crate::net::peer::CallError;
use crate::net::peer::frame::{Frame, FrameReader, Handshake};
use bytes::{Bytes, BytesMut};
use moso_base::limits::*;
use moso_store::StoreId;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// Accepts a connection as node 2, then reads nothing.
async fn deaf(listener: &TcpListener) -> (FrameReader<OwnedReadHalf>, OwnedWriteHalf) {
    let (stream, _) = listener.accept().await.unwrap();
    let (reader, mut writer) = stream.into_split();
    let mut reader = FrameReader::new(reader);
    let Ok(Frame::Hello(hello)) = reader.next().await else { panic!("a node sends hello first") };
    let mut out = BytesMut::new();
    Frame::Ack(Handshake { node: 2, to: hello.node, store: StoreId(102), ..hello }).encode(&mut out);
    writer.write_all(&out).await.unwrap();
    (reader, writer)
}

/// Queues messages of this size until one does not fit, and checks that calls do not fit either.
async fn fill(bytes: usize) -> (TestNode, usize) {
    let ((one, _), (listener, at_two)) = (listen().await, listen().await);
    let one = start(1, one, &[(2, at_two)]);
    let connection = deaf(&listener).await;
    until(|| connected(&one, 2)).await;
    let message = Bytes::from(vec![0; bytes]);
    let mut sent = 0;
    // Repeat until the socket's buffers and the queue stay full.
    let mut refused = 0;
    while refused < 10 {
        // Nothing waits between the last refusal and the call, in which the socket could take more.
        if refused > 0 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        if one.send(2, 1, message.clone()) {
            (sent, refused) = (sent + 1, 0);
        } else {
            refused += 1;
        }
    }
    let call = one.peers.call(2, 1, REVERSE, message, Duration::from_secs(60)).await;
    assert_eq!(call, Err(CallError::Busy));
    assert!(one.peers.counts().messages_dropped >= 10);
    drop(connection);
    (one, sent)
}

#[tokio::test]
async fn a_queue_is_full_at_its_bytes() {
    const MESSAGE: usize = 1 << 20;
    let (one, sent) = fill(MESSAGE).await;
    let waiting = PEER_QUEUE_BYTES_MAX / (MESSAGE + 64);
    // Besides the queue, the sockets and one write in progress hold some.
    assert!(sent >= waiting && sent <= waiting + 32, "{sent} of {waiting}");
    // When the connection is lost, the queue is cleared.
    until(|| !connected(&one, 2)).await;
}

#[tokio::test]
async fn a_queue_is_full_at_its_messages() {
    let (_one, sent) = fill(2_000).await;
    assert!(sent >= PEER_QUEUE_MESSAGES_MAX, "{sent}");
    assert!(sent * 2_000 < PEER_QUEUE_BYTES_MAX, "the bytes are not what fills it: {sent}");
}

#[tokio::test]
async fn a_silent_connection_is_closed() {
    let ((one, _), (listener, at_two)) = (listen().await, listen().await);
    let one = start(1, one, &[(2, at_two)]);
    let connection = deaf(&listener).await;
    until(|| connected(&one, 2)).await;
    // The connection is open, but pings are not answered.
    assert_eq!(one.next().await, Event::Lost(2));
    drop(connection);
    let _again = deaf(&listener).await;
    until(|| connected(&one, 2)).await;
}
