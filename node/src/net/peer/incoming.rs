//! The frames that another node sends on a connection, until it falls silent.

use super::frame::{Frame, FrameReader, ReadError};
use super::shared::Shared;
use crate::net::tls::ReadSide;
use moso_base::limits::PEER_SILENCE_MAX;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use tokio::time::{Instant, Sleep, sleep_until};

pub(super) struct Incoming<'a> {
    reader: FrameReader<ReadSide>,
    shared: &'a Shared,
    node: u32,
    heard: Instant,
    /// When the last ping came, if this side answers them.
    pinged: Option<Instant>,
    /// Moved only after half of its time, because that costs more than a small frame.
    silence: Pin<Box<Sleep>>,
}

impl<'a> Incoming<'a> {
    pub fn new(reader: FrameReader<ReadSide>, shared: &'a Shared, node: u32) -> Self {
        let heard = Instant::now();
        Incoming { reader, shared, node, heard, pinged: None, silence: Box::pin(sleep_until(heard + PEER_SILENCE_MAX)) }
    }

    /// Lets arriving data stand for a ping when none comes. On a slow link, pings wait behind that data, and their
    /// sender would close the connection for lack of an answer.
    pub fn with_implied_pings(self) -> Self {
        Incoming { pinged: Some(self.heard), ..self }
    }

    /// `None`: the connection must end.
    pub async fn next(&mut self) -> Option<Frame> {
        loop {
            if let Some(pinged) = self.pinged.as_mut().filter(|pinged| self.heard > **pinged + PEER_SILENCE_MAX / 2) {
                *pinged = self.heard;
                return Some(Frame::Ping);
            }
            let read = self.progress().await?;
            self.heard = Instant::now();
            self.shared.hear(self.node, self.heard);
            if self.silence.deadline() < self.heard + PEER_SILENCE_MAX / 2 {
                // A timer that is only reset would still wake the thread, and there are two for every other node.
                self.silence.set(sleep_until(self.heard + PEER_SILENCE_MAX));
            }
            if let Some(Frame::Ping) = read {
                self.pinged = self.pinged.and(Some(self.heard));
            }
            if read.is_some() {
                self.shared.frames_received.fetch_add(1, Relaxed);
                return read;
            }
        }
    }

    /// Waits for a frame, or for more bytes of a large one. `None`: the connection must end.
    async fn progress(&mut self) -> Option<Option<Frame>> {
        let read = loop {
            let (before, reader) = (self.reader.partial_bytes(), &mut self.reader);
            let progress = poll_fn(|context| {
                let polled = pin!(reader.next()).poll(context).map_ok(Some);
                if polled.is_pending() && reader.partial_bytes() > before { Poll::Ready(Ok(None)) } else { polled }
            });
            tokio::select! {
                biased;
                read = progress => break read,
                () = &mut self.silence => {}
            }
            let until = self.heard + PEER_SILENCE_MAX;
            if until <= self.silence.deadline() {
                return None;
            }
            self.silence.as_mut().reset(until);
        };
        if let Err(ReadError::Malformed(_)) = read {
            self.shared.counts.malformed();
        }
        read.ok()
    }
}
