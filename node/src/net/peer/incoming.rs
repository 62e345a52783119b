//! The frames that another node sends on a connection, until it falls silent.

use super::frame::{Frame, FrameReader, ReadError};
use super::shared::Shared;
use crate::model::limits::PEER_SILENCE_MAX;
use crate::net::tls::ReadSide;
use std::pin::Pin;
use tokio::time::{Instant, Sleep, sleep_until};

pub(super) struct Incoming<'a> {
    reader: FrameReader<ReadSide>,
    shared: &'a Shared,
    node: u32,
    heard: Instant,
    /// Moved only when it expires, because that costs more than a small frame.
    silence: Pin<Box<Sleep>>,
}

impl<'a> Incoming<'a> {
    pub fn new(reader: FrameReader<ReadSide>, shared: &'a Shared, node: u32) -> Self {
        let heard = Instant::now();
        Incoming { reader, shared, node, heard, silence: Box::pin(sleep_until(heard + PEER_SILENCE_MAX)) }
    }

    /// `None`: the connection must end.
    pub async fn next(&mut self) -> Option<Frame> {
        let read = loop {
            tokio::select! {
                biased;
                read = self.reader.next() => break read,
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
        let frame = read.ok()?;
        self.heard = Instant::now();
        self.shared.hear(self.node, self.heard);
        Some(frame)
    }
}
