//! Encoded frames on their way to a socket. Small ones share a buffer, and large Raft messages are not copied.

use super::frame::{Frame, MESSAGE_HEAD_BYTES, encode_raft, encode_raft_head};
use bytes::{Buf, Bytes, BytesMut};
use moso_base::limits::{PEER_BATCH_MESSAGES_MAX, PEER_GROW_BYTES, PEER_WRITE_BYTES_TARGET};
use std::collections::VecDeque;
use std::io::IoSlice;

/// A message of at least this size gets a frame of its own.
const ALONE_BYTES_MIN: usize = 32 << 10;

#[derive(Default)]
pub(super) struct Outgoing {
    /// Parts that are written before the buffer. None of them is empty.
    parts: VecDeque<Bytes>,
    buffer: BytesMut,
    /// Consecutive messages that will share a frame, and their size in it.
    messages: Vec<(u16, Vec<Bytes>)>,
    bytes: usize,
}

impl Outgoing {
    pub fn raft(&mut self, shard: u16, message: Vec<Bytes>) {
        let bytes = MESSAGE_HEAD_BYTES + length(&message);
        if bytes >= ALONE_BYTES_MIN {
            self.end_frame();
            encode_raft_head(shard, &message, &mut self.buffer);
            self.parts.push_back(self.buffer.split().freeze());
            return self.parts.extend(message.into_iter().filter(|part| !part.is_empty()));
        }
        if self.bytes + bytes >= PEER_GROW_BYTES || self.messages.len() == PEER_BATCH_MESSAGES_MAX {
            self.end_frame();
        }
        self.bytes += bytes;
        self.messages.push((shard, message));
    }

    pub fn frame(&mut self, frame: &Frame) {
        self.end_frame();
        frame.encode(&mut self.buffer);
    }

    pub fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.buffer.is_empty() && self.messages.is_empty()
    }

    /// The bytes to write next, unless they are in several parts.
    pub fn whole(&mut self) -> Option<&[u8]> {
        self.end_frame();
        self.parts.is_empty().then_some(&self.buffer)
    }

    /// What to write next. Call [`Outgoing::advance`] with the number of bytes written.
    pub fn slices(&mut self) -> Vec<IoSlice<'_>> {
        self.end_frame();
        self.parts.iter().map(|part| &part[..]).chain([&self.buffer[..]]).map(IoSlice::new).collect()
    }

    pub fn advance(&mut self, mut written: usize) {
        while let Some(part) = self.parts.pop_front_if(|part| part.len() <= written) {
            written -= part.len();
        }
        match self.parts.front_mut() {
            Some(part) => part.advance(written),
            None if written == self.buffer.len() => empty(&mut self.buffer),
            None => self.buffer.advance(written),
        }
    }

    fn end_frame(&mut self) {
        if !self.messages.is_empty() {
            encode_raft(self.messages.iter().map(|(shard, parts)| (*shard, &**parts)), &mut self.buffer);
            self.messages.clear();
            self.bytes = 0;
        }
    }
}

pub(super) fn length(parts: &[Bytes]) -> usize {
    parts.iter().map(Bytes::len).sum()
}

/// Clears a written buffer, and frees it if a large frame made it large.
pub(super) fn empty(out: &mut BytesMut) {
    if out.capacity() > 2 * PEER_WRITE_BYTES_TARGET {
        *out = BytesMut::new();
    } else {
        out.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::peer::frame::FrameReader;

    #[tokio::test]
    async fn frames_keep_their_order_however_much_the_socket_takes() {
        let (small, large) = (Bytes::from(vec![1; 9]), Bytes::from(vec![2; ALONE_BYTES_MIN]));
        let joined = Bytes::from([&small[..], &large[..]].concat());
        let wanted = [
            Frame::Raft(vec![(1, small.clone()), (2, small.clone())]),
            Frame::Raft(vec![(3, joined)]),
            Frame::Ping,
            Frame::Raft(vec![(4, small.clone())]),
        ];
        for step in [7, 1_000, usize::MAX] {
            let (mut out, mut sent) = (Outgoing::default(), Vec::new());
            [1, 2].into_iter().for_each(|shard| out.raft(shard, vec![small.clone()]));
            out.raft(3, vec![small.clone(), Bytes::new(), large.clone()]);
            out.frame(&Frame::Ping);
            out.raft(4, vec![small.clone()]);
            while !out.is_empty() {
                let before = sent.len();
                sent.extend(out.slices().iter().flat_map(|slice| slice.iter().copied()).take(step));
                out.advance(sent.len() - before);
            }
            let mut reader = FrameReader::new(&sent[..]);
            reader.trust();
            for frame in &wanted {
                assert!(reader.next().await.unwrap() == *frame);
            }
            assert!(reader.next().await.is_err());
        }
    }
}
