use super::cluster::*;
use crate::net::peer::frame::{Frame, FrameReader, Handshake, PROTOCOL};
use crate::net::peer::{PeerConfig, find_older_member};
use bytes::BytesMut;
use moso_proto::level::LEVEL;
use moso_store::StoreId;
use std::net::SocketAddr;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

fn handshake(cluster: &str, node: u32, level: u32) -> Handshake {
    Handshake { protocol: PROTOCOL, cluster: cluster.to_owned(), node, store: StoreId(node.into()), to: 1, level }
}

async fn send(stream: &mut TcpStream, frame: Frame) {
    let mut out = BytesMut::new();
    frame.encode(&mut out);
    stream.write_all(&out).await.unwrap();
}

/// Searches as node 1, and checks that its folder has not changed.
async fn search(members: &[(u32, SocketAddr)], listener: &TcpListener) -> Option<u32> {
    let (folder, seen) = seen();
    let files = || std::fs::read_dir(folder.path()).unwrap().count();
    let (own, before) =
        (PeerConfig { cluster: CLUSTER.to_owned(), node: 1, store: StoreId(1), seen, tls: None }, files());
    let members = members.iter().map(|(node, address)| (*node, address.to_string())).collect();
    let found = find_older_member(&own, &members, listener).await;
    assert_eq!(files(), before);
    found
}

#[tokio::test]
async fn an_older_member_is_found_at_its_address() {
    let ((own, _), (other, address)) = (listen().await, listen().await);
    let answer = async {
        let (mut stream, _) = other.accept().await.unwrap();
        FrameReader::new(&mut stream).next().await.unwrap();
        send(&mut stream, Frame::Ack(handshake(CLUSTER, 2, LEVEL - 1))).await;
    };
    let members = [(2, address)];
    assert_eq!(tokio::join!(search(&members, &own), answer).0, Some(2));
}

#[tokio::test]
async fn a_stalled_member_is_asked_until_it_answers() {
    let ((own, _), (other, address)) = (listen().await, listen().await);
    let answer = async {
        let _unanswered = other.accept().await.unwrap();
        let (mut stream, _) = other.accept().await.unwrap();
        FrameReader::new(&mut stream).next().await.unwrap();
        send(&mut stream, Frame::Ack(handshake(CLUSTER, 2, LEVEL - 1))).await;
        std::future::pending().await
    };
    let members = [(2, address)];
    tokio::select! {
        found = search(&members, &own) => assert_eq!(found, Some(2)),
        () = answer => unreachable!(),
    }
}

#[tokio::test]
async fn an_older_member_that_the_configuration_lacks_is_found_when_it_calls() {
    let (own, address) = listen().await;
    send(&mut TcpStream::connect(address).await.unwrap(), Frame::Hello(handshake(CLUSTER, 4, 2))).await;
    assert_eq!(search(&[], &own).await, Some(4));
}

#[tokio::test]
async fn current_members_and_other_clusters_are_no_obstacle() {
    let ((own, address), (other, at_other)) = (listen().await, listen().await);
    let _current = start(2, other, &[(1, address)]);
    send(&mut TcpStream::connect(address).await.unwrap(), Frame::Hello(handshake("other", 3, 2))).await;
    assert_eq!(search(&[(2, at_other)], &own).await, None);
}
