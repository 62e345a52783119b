//! This node's connection to another one, and its queue of outgoing frames.

use super::CallError;
use super::frame::{BODY_BYTES_MAX, Frame, FrameReader};
use super::handshake::{self, Failure};
use super::incoming::Incoming;
use super::outgoing::{Outgoing, length};
use super::shared::Shared;
use crate::net::tls::{ReadSide, WriteSide};
use bytes::Bytes;
use moso_base::limits::*;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::AsyncWrite;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Memory of a queued item besides its body.
const ITEM_BYTES: usize = 64;

type Waiting = oneshot::Sender<(u8, Bytes)>;

/// The connection to one node. Reconnects until it is dropped.
pub(super) struct Link {
    node: u32,
    address: String,
    shared: Arc<Shared>,
    queue: Mutex<Queue>,
    /// Locked by the thread that writes.
    socket: Mutex<Socket>,
    /// The socket is full.
    blocked: AtomicBool,
    broken: AtomicBool,
    /// Wakes the connection's task, because there is something to write or the socket is full.
    wake: Notify,
    calls: Mutex<HashMap<u64, Waiting>>,
    next_call: AtomicU64,
    ping_at: Mutex<Instant>,
}

/// Outgoing frames.
#[derive(Default)]
struct Queue {
    /// Whether there is a connection. If not, nothing is queued, because old messages are useless after reconnecting.
    open: bool,
    items: VecDeque<Item>,
    bytes: usize,
}

/// The connection, and encoded bytes that are not written yet.
#[derive(Default)]
struct Socket {
    writer: Option<WriteSide>,
    out: Outgoing,
}

enum Item {
    Raft(u16, Vec<Bytes>),
    Other(Frame),
}

impl Item {
    fn bytes(&self) -> usize {
        let body = match self {
            Item::Raft(_, message) => length(message),
            Item::Other(Frame::Call { body, .. } | Frame::Hints(body)) => body.len(),
            Item::Other(_) => 0,
        };
        ITEM_BYTES + body
    }
}

impl Link {
    pub(super) fn new(node: u32, address: String, shared: Arc<Shared>) -> Link {
        Link {
            node,
            address,
            shared,
            queue: Mutex::default(),
            socket: Mutex::default(),
            blocked: AtomicBool::new(false),
            broken: AtomicBool::new(false),
            wake: Notify::new(),
            calls: Mutex::default(),
            next_call: AtomicU64::new(1),
            ping_at: Mutex::new(Instant::now()),
        }
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn is_connected(&self) -> bool {
        self.queue.lock().open
    }

    #[cfg(test)]
    pub(super) fn calls_waiting(&self) -> usize {
        self.calls.lock().len()
    }

    /// Queues a message. [`Link::flush`] sends it.
    pub(super) fn send_raft(&self, shard: u16, message: Vec<Bytes>) -> bool {
        length(&message) <= BODY_BYTES_MAX && self.push(Item::Raft(shard, message)).is_ok()
    }

    pub(super) fn send_hints(&self, body: Bytes) {
        if body.len() <= BODY_BYTES_MAX {
            // If the queue is full, newer hints follow soon.
            let _ = self.push(Item::Other(Frame::Hints(body)));
            self.wake.notify_one();
        }
    }

    /// Makes a call and returns the reply's status and body. Dropping the future abandons the call.
    pub(super) async fn call(&self, shard: u16, kind: u8, body: Bytes) -> Result<(u8, Bytes), CallError> {
        if body.len() > BODY_BYTES_MAX {
            return Err(CallError::TooLarge);
        }
        let (id, began) = (self.next_call.fetch_add(1, Ordering::Relaxed), Instant::now());
        let (sender, answer) = oneshot::channel();
        {
            let mut calls = self.calls.lock();
            if calls.len() * 100 >= PEER_CALLS_MAX * self.shared.handler.calls_percent(kind, &body) {
                return Err(CallError::Busy);
            }
            calls.insert(id, sender);
        }
        let _forget = Forget { link: self, id };
        self.push(Item::Other(Frame::Call { id, shard, kind, body }))?;
        // Other tasks may be about to send something too.
        tokio::task::yield_now().await;
        self.flush();
        // The sender is dropped when the connection is lost.
        let answer = answer.await.map_err(|_| CallError::Unreachable)?;
        // Both sides have heard each other, as they would after a ping at that time.
        let mut ping_at = self.ping_at.lock();
        *ping_at = (began + PEER_PING_INTERVAL).max(*ping_at);
        Ok(answer)
    }

    fn push(&self, item: Item) -> Result<(), CallError> {
        let mut queue = self.queue.lock();
        if !queue.open {
            return Err(CallError::Unreachable);
        }
        let bytes = queue.bytes + item.bytes();
        if bytes > PEER_QUEUE_BYTES_MAX || queue.items.len() >= PEER_QUEUE_MESSAGES_MAX {
            return Err(CallError::Busy);
        }
        queue.bytes = bytes;
        queue.items.push_back(item);
        Ok(())
    }

    /// Writes what is queued, from any thread and without blocking. So a reactor's messages leave at the end of its
    /// turn, without waiting for the connection's task. That task writes what the socket cannot take now.
    ///
    /// Only one thread writes at a time. If another is writing, this returns, and the writer checks the queue again
    /// before it ends.
    pub(super) fn flush(&self) {
        while !self.queue.lock().items.is_empty() && !self.blocked.load(Ordering::Acquire) {
            let Some(mut socket) = self.socket.try_lock() else { return };
            // The connection's task may have begun to wait since the check above. A write from here would take its waker.
            if self.blocked.load(Ordering::Acquire) {
                return;
            }
            // If the socket is full, only the connection's task waits for it, and polls it again for that.
            if self.write(&mut socket, &mut Context::from_waker(Waker::noop())).is_pending() {
                self.blocked.store(true, Ordering::Release);
                self.wake.notify_one();
            }
        }
    }

    /// Writes until nothing is left. Pending if the socket is full or broken.
    fn write(&self, socket: &mut Socket, context: &mut Context<'_>) -> Poll<()> {
        let Socket { writer: Some(writer), out } = socket else { return Poll::Ready(()) };
        loop {
            if out.is_empty() {
                self.take(out);
            }
            let writer = Pin::new(&mut *writer);
            let written = match out.whole() {
                // TLS may still hold encrypted bytes.
                Some([]) => writer.poll_flush(context).map_ok(|()| None),
                Some(bytes) => writer.poll_write(context, bytes).map_ok(Some),
                None => writer.poll_write_vectored(context, &out.slices()).map_ok(Some),
            };
            match written {
                Poll::Ready(Ok(None)) => return Poll::Ready(()),
                Poll::Ready(Ok(Some(written))) if written > 0 => out.advance(written),
                Poll::Ready(Ok(_) | Err(_)) => {
                    self.broken.store(true, Ordering::Release);
                    return Poll::Pending;
                }
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Connects, sends and receives, and reconnects.
    pub(super) async fn run(self: Arc<Self>) {
        let mut pause = PEER_BACKOFF_MIN;
        loop {
            match self.connect().await {
                Ok((reader, writer)) => {
                    let connected = Instant::now();
                    self.talk(reader, writer).await;
                    // A connection that is lost at once does not count as a success.
                    if connected.elapsed() > PEER_BACKOFF_MAX {
                        pause = PEER_BACKOFF_MIN;
                    }
                }
                Err(Some(reason)) => self.shared.refused(reason),
                Err(None) => {}
            }
            // Random, so that nodes which lost the same peer do not reconnect at the same time.
            let wait: Duration = rand::random_range(pause / 2..=pause);
            sleep(PEER_BACKOFF_MIN).await;
            // A restarted node hears from no leader until the others have reconnected, so its arrival ends the pause.
            let arrival = self.shared.arrival(self.node);
            let _ = timeout(wait.saturating_sub(PEER_BACKOFF_MIN), arrival.notified()).await;
            pause = (pause * 2).min(PEER_BACKOFF_MAX);
        }
    }

    /// `Err` has a reason if the other side is not the right node.
    async fn connect(&self) -> Result<(FrameReader<ReadSide>, WriteSide), Option<String>> {
        let at = &self.address;
        match handshake::connect(&self.shared.own, self.node, at).await {
            Ok((handshake, mut reader, writer)) => {
                self.shared.check(&handshake).await.map_err(|refusal| Some(refusal.reason))?;
                reader.trust();
                Ok((reader, writer))
            }
            Err(Failure::Silent) => Err(Some(format!("{at} did not identify itself"))),
            Err(Failure::Stranger(reason)) => Err(Some(reason)),
            Err(Failure::Refused(refusal)) => {
                let reason = format!("{at} refuses this node: {:?}", refusal.reason);
                *self.shared.refusal.lock() = Some(reason.clone());
                if refusal.has_lost_data {
                    self.shared.lost_data.get_or_init(|| reason.clone());
                }
                Err(Some(reason))
            }
            Err(Failure::Malformed(reason)) => {
                self.shared.counts.malformed();
                Err(Some(format!("{at} sent {reason}")))
            }
            Err(Failure::Closed) => Err(None),
        }
    }

    async fn talk(&self, reader: FrameReader<ReadSide>, writer: WriteSide) {
        *self.socket.lock() = Socket { writer: Some(writer), out: Outgoing::default() };
        self.blocked.store(false, Ordering::Release);
        self.broken.store(false, Ordering::Release);
        self.queue.lock().open = true;
        self.shared.hear(self.node, Instant::now());
        self.shared.counts.connected();
        let open = Open { link: self };
        tracing::info!(node = self.node, address = %self.address, "peer connected");
        tokio::select! {
            () = self.receive(reader) => {}
            () = self.send() => {}
        }
        tracing::info!(node = self.node, address = %self.address, "peer lost");
        drop(open);
        self.shared.handler.connection_lost(self.node);
    }

    async fn receive(&self, reader: FrameReader<ReadSide>) {
        let mut incoming = Incoming::new(reader, &self.shared, self.node);
        while let Some(frame) = incoming.next().await {
            match frame {
                Frame::Answer { id, status, body } => {
                    if let Some(waiting) = self.calls.lock().remove(&id) {
                        // The caller may just have given up.
                        let _ = waiting.send((status, body));
                    }
                }
                Frame::Pong => {}
                _ => return self.shared.counts.malformed(),
            }
        }
    }

    /// Sends pings, and writes what other threads could not.
    async fn send(&self) {
        *self.ping_at.lock() = Instant::now() + PEER_PING_INTERVAL;
        loop {
            let mut ping_at = *self.ping_at.lock();
            if Instant::now() >= ping_at {
                // If the queue is full, there is enough traffic already.
                let _ = self.push(Item::Other(Frame::Ping));
                ping_at = Instant::now() + PEER_PING_INTERVAL;
                *self.ping_at.lock() = ping_at;
            }
            self.flush();
            if self.broken.load(Ordering::Acquire) {
                return;
            }
            if self.blocked.load(Ordering::Acquire) {
                poll_fn(|context| self.unblock(context)).await;
                continue;
            }
            tokio::select! {
                // Other tasks may be about to send something too.
                () = self.wake.notified() => tokio::task::yield_now().await,
                // Late, because a ping that leaves with hints needs no wake-up of its own.
                () = sleep_until(ping_at + PEER_PING_INTERVAL) => {}
            }
        }
    }

    /// Writes the remaining bytes. Pending until the socket has taken all of them.
    fn unblock(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut socket = self.socket.lock();
        if self.write(&mut socket, context).is_pending() && !self.broken.load(Ordering::Acquire) {
            return Poll::Pending;
        }
        self.blocked.store(false, Ordering::Release);
        Poll::Ready(())
    }

    /// Encodes about one write's worth of the queue to `out`.
    fn take(&self, out: &mut Outgoing) {
        let (mut queue, mut bytes) = (self.queue.lock(), 0);
        while bytes < PEER_WRITE_BYTES_TARGET
            && let Some(item) = queue.items.pop_front()
        {
            let size = item.bytes();
            queue.bytes -= size;
            bytes += size;
            // Encoding computes checksums, for which other threads need not wait.
            MutexGuard::unlocked(&mut queue, || match item {
                Item::Raft(shard, message) => out.raft(shard, message),
                Item::Other(frame) => out.frame(&frame),
            });
        }
    }
}

/// Closes the queue when the connection ends, even if its task is aborted.
struct Open<'a> {
    link: &'a Link,
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        *self.link.queue.lock() = Queue::default();
        *self.link.socket.lock() = Socket::default();
        self.link.calls.lock().clear();
    }
}

/// Removes a call that was answered or abandoned.
struct Forget<'a> {
    link: &'a Link,
    id: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.link.calls.lock().remove(&self.id);
    }
}
