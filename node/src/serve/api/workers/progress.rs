//! The frames of a session that the node is processing.

use crate::serve::gate::{Gate, Held, Reason, share};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use moso_base::limits::STREAM_WINDOW_BYTES;
use moso_proto::{MESSAGE_BYTES_MAX, v1};
use moso_queue::Fault;

/// Maximum frames of a session that are processed at once. Beyond this, its stream is not read.
const FRAMES_MAX: usize = 64;
/// Maximum bytes of frames of a session that are processed at once. Beyond this, its stream is not read, so that a
/// worker holds at most this much of the node's memory and one frame more.
const FRAMES_BYTES: usize = MESSAGE_BYTES_MAX / 2;

/// A session's frames in progress.
#[derive(Default)]
pub struct InProgress {
    /// Each future also returns the size of its part of the frame, bytes.
    pub parts: FuturesUnordered<BoxFuture<'static, (v1::NodeFrame, usize)>>,
    bytes: usize,
    /// Memory for `parts`, both as received and as commands.
    held: Held,
    /// Memory for what the worker may send while its stream is not read.
    window: Held,
}

impl InProgress {
    /// Adds the work that a part of a frame causes.
    pub fn push(&mut self, part: impl Future<Output = v1::NodeFrame> + Send + 'static, bytes: usize) {
        self.bytes += bytes;
        self.parts.push(Box::pin(part.map(move |reply| (reply, bytes))));
    }

    pub async fn next(&mut self) -> Option<v1::NodeFrame> {
        let (frame, bytes) = self.parts.next().await?;
        self.bytes -= bytes;
        Some(frame)
    }

    /// Whether another frame may be read. Always true if none is in progress, so that a session cannot get stuck.
    pub fn has_room(&mut self, gate: &Gate) -> bool {
        self.held.set(&gate.memory, 2 * self.bytes, share::RUNNING)
            && self.parts.len() < FRAMES_MAX
            && self.bytes < FRAMES_BYTES
    }

    /// Reserves memory for what arrives while the stream is not read. If there is none, the session ends, and the
    /// worker reconnects.
    pub fn keep_window(&mut self, unread: bool, gate: &Gate) -> Result<(), Fault> {
        let bytes = if unread { STREAM_WINDOW_BYTES as usize } else { 0 };
        match self.window.set(&gate.memory, bytes, share::RUNNING) {
            true => Ok(()),
            false => Err(gate.refuse(Reason::Memory)),
        }
    }
}
