//! Connections from other nodes.

use super::frame::{BODY_BYTES_MAX, Frame, FrameReader};
use super::handshake::{self, Failure};
use super::incoming::Incoming;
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
            let identified = identify(&shared, stream).await;
            known.store(false, Relaxed);
            match identified {
                Ok((from, reader, writer)) => serve(&shared, from, reader, writer).await,
                Err(Failure::Stranger(reason) | Failure::Refused(handshake::Refusal { reason, .. })) => {
                    shared.refused(reason)
                }
                Err(Failure::Silent) => shared.refused("an incoming connection did not identify itself".to_owned()),
                Err(Failure::Malformed(_)) => shared.counts.malformed(),
                Err(Failure::Closed) => {}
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

/// Checks who has opened a connection, and answers.
async fn identify(shared: &Shared, stream: TcpStream) -> Result<Identified, Failure> {
    let (other, mut reader, mut writer) = handshake::accept(&shared.own, stream).await?;
    if let Err(reason) = shared.check(&other).await {
        return Err(handshake::refuse(&mut writer, reason).await);
    }
    handshake::acknowledge(&shared.own, &mut writer, other.node).await?;
    reader.trust();
    Ok((other.node, reader, writer))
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
            Frame::Hello(_)
            | Frame::Ack(_)
            | Frame::Refused(_)
            | Frame::Lost(_)
            | Frame::Answer { .. }
            | Frame::Pong => {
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
