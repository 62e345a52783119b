//! Applies the limits of a gRPC call to a session that has [a connection to itself](moso_proto::direct).

use super::connection::{Connection, Guarded, time_for};
use super::kind::{Admitted, Kind};
use super::{Gate, Held, Reason};
use crate::net::tls::MaybeTlsStream;
use moso_base::limits::{CALL_BEGIN_MAX, CALL_HEAD_BYTES, PROBE, SLOW_MAX};
use moso_proto::MESSAGE_BYTES_MAX;
use moso_proto::direct::{Direct, Record};
use moso_proto::v1::{NodeFrame, WorkerFrame};
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::time::{Instant, timeout};

/// The call that the connection stands for.
const PATH: &str = "/moso.v1.Workers/Session";

pub struct DirectCall {
    direct: Direct<Guarded<MaybeTlsStream>>,
    gate: Arc<Gate>,
    connection: Arc<Connection>,
    number: u64,
    kind: Kind,
    admitted: Admitted,
    /// When the message that is still incomplete began to arrive.
    incomplete_since: Option<Instant>,
    /// Memory for the frames that the socket has not taken yet.
    unwritten: Vec<Held>,
}

impl DirectCall {
    /// Admits the call, and returns it with its `authorization` header, which may be empty.
    pub async fn begin(io: Guarded<MaybeTlsStream>, gate: Arc<Gate>) -> Option<(DirectCall, String)> {
        let (connection, kind) = (io.connection().clone(), Kind::of(PATH));
        let (admitted, mut direct) = (kind.admit(&gate).ok()?, Direct::new(io, 2 * PROBE));
        let first = poll_fn(|context| direct.poll_read::<WorkerFrame>(context, CALL_HEAD_BYTES as usize));
        let Record::Text(authorization) = timeout(CALL_BEGIN_MAX, first).await.ok()?.ok()?? else { return None };
        let (number, unwritten) = (connection.begin(), Vec::new());
        let call = DirectCall { direct, gate, connection, number, kind, admitted, incomplete_since: None, unwritten };
        Some((call, authorization))
    }

    pub fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    /// Tells the client, with the next poll, that it may send its frames.
    pub fn accept(&mut self) {
        self.direct.queue_text("");
    }

    /// Writes what is queued, and the reason for the end if there is one.
    pub async fn end(mut self, reason: Option<&str>) {
        reason.into_iter().for_each(|reason| self.direct.queue_text(reason));
        let _ = timeout(SLOW_MAX, poll_fn(|context| self.direct.poll_close(context))).await;
    }

    /// Queues a frame for the next poll. `held` is released when the socket has taken it.
    pub fn queue(&mut self, frame: &NodeFrame, held: Held) {
        self.direct.queue(frame);
        self.unwritten.push(held);
    }

    /// The number of frames that wait for the socket.
    pub fn queued(&self) -> usize {
        self.direct.queued()
    }

    /// Writes a frame that was just queued, as far as the socket takes it. The client must read the rest in time.
    pub fn begin_write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.poll_flush(context)?.is_pending() {
            self.connection.gave(self.number, self.direct.unwritten_bytes());
        }
        Ok(())
    }

    pub fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.direct.poll_flush(context))?;
        if !self.unwritten.is_empty() {
            self.unwritten.clear();
            self.connection.taken(self.number);
        }
        Poll::Ready(Ok(()))
    }

    /// See [`Direct::poll_without_reading`].
    pub fn poll_without_reading(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        match self.poll_flush(context) {
            Poll::Ready(Err(error)) => Poll::Ready(error),
            _ => self.direct.poll_without_reading(context),
        }
    }

    /// Reads the next frame, and meanwhile writes those that are queued.
    pub fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<WorkerFrame>>> {
        let polled = self.direct.poll_read(context, MESSAGE_BYTES_MAX)?;
        let _ = self.poll_flush(context)?;
        self.reserve(if polled.is_pending() { self.direct.incomplete_bytes() } else { (0, 0) })?;
        Poll::Ready(match ready!(polled) {
            Some(Record::Message(frame)) => Ok(Some(frame)),
            Some(Record::Text(_)) => Err(io::ErrorKind::InvalidData.into()),
            None => Ok(None),
        })
    }

    /// Reserves memory for the part of a message that has arrived, and fails if the rest is late.
    fn reserve(&mut self, (arrived, whole): (usize, usize)) -> io::Result<()> {
        if arrived == 0 && self.incomplete_since.take().is_none() {
            return Ok(());
        }
        let reason = if !self.admitted.resize(&self.gate, self.kind.bytes + arrived) {
            Reason::Memory
        } else if arrived > 0 && self.incomplete_since.get_or_insert_with(Instant::now).elapsed() > time_for(whole) {
            Reason::SlowRequest
        } else {
            return Ok(());
        };
        Err(io::Error::other(self.gate.refuse(reason).message))
    }
}

impl Drop for DirectCall {
    fn drop(&mut self) {
        self.connection.end(self.number);
    }
}
