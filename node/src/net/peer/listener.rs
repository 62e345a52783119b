//! Connections from other nodes.

use super::frame::{BODY_BYTES_MAX, Frame, FrameReader, Handshake, ReadError};
use super::incoming::Incoming;
use super::link::in_time;
use super::outgoing::empty;
use super::shared::Shared;
use super::{ANSWER_BUSY, ANSWER_TOO_LARGE};
use crate::net::tls::{ReadSide, WriteSide};
use crate::net::woken::when_woken;
use bytes::{Bytes, BytesMut};
use moso_base::limits::*;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

/// Maximum replies queued for the writer. Half are for calls, which count as running until their reply is queued, and
/// half for pongs and refusals.
const ANSWERS_MAX: usize = 2 * PEER_CALLS_MAX;

/// Accepts connections from other nodes.
pub(super) async fn run(shared: Arc<Shared>, listener: TcpListener) {
    let mut unidentified = VecDeque::new();
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        make_room(&shared, &mut unidentified);
        let anonymous = Arc::new(AtomicBool::new(true));
        let (shared, known) = (shared.clone(), anonymous.clone());
        let connection = connections.spawn(async move {
            let identified = handshake(&shared, stream).await;
            known.store(false, Relaxed);
            if let Some((from, reader, writer)) = identified {
                serve(&shared, from, reader, writer).await;
            }
        });
        unidentified.push_back((anonymous, connection));
    }
}

/// If too many connections have not identified themselves, closes the oldest of them. Real nodes identify themselves at
/// once, so they can connect however many unidentified connections stay silent.
fn make_room(shared: &Shared, unidentified: &mut VecDeque<(Arc<AtomicBool>, AbortHandle)>) {
    unidentified.retain(|(anonymous, connection)| anonymous.load(Relaxed) && !connection.is_finished());
    if unidentified.len() >= PEER_UNIDENTIFIED_MAX
        && let Some((_, oldest)) = unidentified.pop_front()
    {
        oldest.abort();
        shared.counts.turned_away();
    }
}

type Identified = (u32, FrameReader<ReadSide>, WriteSide);

/// Identifies a new connection. `None`: it is refused.
async fn handshake(shared: &Shared, stream: TcpStream) -> Option<Identified> {
    stream.set_nodelay(true).ok()?;
    let (shown, stream) = match in_time(PEER_HANDSHAKE_TIMEOUT, shared.let_in(stream)).await {
        Some(Ok(let_in)) => let_in,
        Some(Err(reason)) => {
            shared.refused(reason);
            return None;
        }
        None => {
            shared.refused("an incoming connection has no valid certificate".to_owned());
            return None;
        }
    };
    let (reader, mut writer) = stream.into_split();
    let mut reader = FrameReader::new(reader);
    let handshake = match in_time(PEER_HANDSHAKE_TIMEOUT, reader.next()).await {
        Some(Ok(Frame::Hello(handshake))) => handshake,
        Some(Ok(_) | Err(ReadError::Malformed(_))) => {
            shared.counts.malformed();
            return None;
        }
        Some(Err(ReadError::Closed)) => return None,
        None => {
            shared.refused("an incoming connection did not identify itself".to_owned());
            return None;
        }
    };
    let Handshake { node, .. } = handshake;
    let checked = match shown {
        Some(shown) if shown != node => {
            Err(format!("the certificate belongs to node {shown}, but the handshake claims to be from node {node}"))
        }
        _ => shared.check(&handshake).await,
    };
    let mut out = BytesMut::new();
    match &checked {
        Ok(()) => Frame::Ack(shared.handshake(node)).encode(&mut out),
        Err(reason) => Frame::Refused(reason.clone()).encode(&mut out),
    }
    let written = in_time(PEER_HANDSHAKE_TIMEOUT, async {
        writer.write_all(&out).await?;
        writer.flush().await
    });
    let written = written.await;
    match checked {
        Ok(()) => {
            written?.ok()?;
            reader.trust();
            Some((node, reader, writer))
        }
        Err(reason) => {
            shared.refused(reason);
            None
        }
    }
}

async fn serve(shared: &Arc<Shared>, from: u32, reader: FrameReader<ReadSide>, writer: WriteSide) {
    let replaced = shared.take_over(from);
    shared.counts.accepted();
    shared.hear(from, Instant::now());
    let (answers, outgoing) = mpsc::channel(ANSWERS_MAX);
    tokio::select! {
        () = receive(shared, from, reader, answers) => {}
        () = when_woken(send(writer, outgoing)) => {}
        // The sender is dropped when the node connects again or is removed from the cluster.
        _ = when_woken(replaced) => {}
    }
}

async fn receive(shared: &Arc<Shared>, from: u32, reader: FrameReader<ReadSide>, answers: mpsc::Sender<Frame>) {
    let (mut incoming, mut calls) = (Incoming::new(reader, shared, from).with_implied_pings(), JoinSet::new());
    while let Some(frame) = incoming.next().await {
        while !calls.is_empty() && calls.try_join_next().is_some() {}
        match frame {
            Frame::Raft(messages) => shared.handler.raft(from, messages),
            Frame::Hints(body) => shared.handler.hints(from, body),
            // If the queue is full, there is enough traffic already.
            Frame::Ping => drop(answers.try_send(Frame::Pong)),
            Frame::Call { id, kind, ref body, .. }
                if calls.len() * 100 >= PEER_CALLS_MAX * shared.handler.calls_percent(kind, body) =>
            {
                shared.counts.calls_refused();
                // If even this does not fit, the caller times out.
                drop(answers.try_send(Frame::Answer { id, status: ANSWER_BUSY, body: Bytes::new() }));
            }
            Frame::Call { id, shard, kind, body } => {
                let (answer, answers) = (shared.handler.call(from, shard, kind, body), answers.clone());
                let reply = async move {
                    let frame = match answer.await {
                        (_, body) if body.len() > BODY_BYTES_MAX => {
                            Frame::Answer { id, status: ANSWER_TOO_LARGE, body: Bytes::new() }
                        }
                        (status, body) => Frame::Answer { id, status, body },
                    };
                    // Fails only if the connection was lost.
                    let _ = answers.send(frame).await;
                };
                match shared.handler.runtime_for(kind) {
                    Some(runtime) => calls.spawn_on(reply, runtime),
                    None => calls.spawn(reply),
                };
            }
            Frame::Hello(_) | Frame::Ack(_) | Frame::Refused(_) | Frame::Answer { .. } | Frame::Pong => {
                return shared.counts.malformed();
            }
        }
    }
}

async fn send(mut writer: WriteSide, mut outgoing: mpsc::Receiver<Frame>) {
    let mut out = BytesMut::new();
    while let Some(frame) = outgoing.recv().await {
        frame.encode(&mut out);
        while out.len() < PEER_WRITE_BYTES_TARGET
            && let Ok(frame) = outgoing.try_recv()
        {
            frame.encode(&mut out);
        }
        if writer.write_all(&out).await.is_err() || writer.flush().await.is_err() {
            return;
        }
        empty(&mut out);
    }
}
