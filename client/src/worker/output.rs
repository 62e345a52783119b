//! The recent output of jobs, which a worker keeps in memory for those who watch them.

use crate::limits::OUTPUT_BYTES_MAX;
use bytes::Bytes;
use moso_proto::output::CHUNK_BYTES_MAX;
use moso_proto::v1::{OutputChunk, OutputStatus};
use std::collections::VecDeque;

/// How much is kept of a job that nobody has asked about, in bytes. That is several screens of text.
const UNWATCHED_BYTES_MAX: usize = 64 << 10;
/// The same once somebody has. It must hold what the job prints between two polls.
const WATCHED_BYTES_MAX: usize = 1 << 20;
/// How much memory the output of ended attempts may take together, in bytes. It is needed only for one more poll.
const ENDED_BYTES_MAX: usize = 16 << 20;

/// The end of an attempt's output.
#[derive(Debug, Default)]
pub(crate) struct Buffer {
    bytes: VecDeque<u8>,
    /// The number of bytes that were ever appended.
    size: u64,
    pub is_watched: bool,
}

impl Buffer {
    pub fn append(&mut self, bytes: &[u8]) {
        let max = if self.is_watched { WATCHED_BYTES_MAX } else { UNWATCHED_BYTES_MAX };
        self.size += bytes.len() as u64;
        let bytes = &bytes[bytes.len().saturating_sub(max)..];
        self.bytes.drain(..(self.bytes.len() + bytes.len()).saturating_sub(max));
        // Doubling from an odd capacity would overshoot the limit.
        self.bytes.reserve_exact((self.bytes.len() + bytes.len()).next_power_of_two() - self.bytes.len());
        self.bytes.extend(bytes);
    }

    /// Reads from an offset, or from the oldest byte after it. Without an offset, it reads the end.
    pub fn read(&mut self, offset: Option<u64>, status: OutputStatus) -> OutputChunk {
        self.is_watched = true;
        let oldest = self.size - self.bytes.len() as u64;
        let offset = offset.unwrap_or(self.size.saturating_sub(CHUNK_BYTES_MAX as u64)).clamp(oldest, self.size);
        let data = self.bytes.range((offset - oldest) as usize..).take(CHUNK_BYTES_MAX).copied().collect();
        OutputChunk { status: status.into(), offset, data, size: self.size, ..OutputChunk::default() }
    }

    /// As much of the end as the cluster stores.
    pub fn end(&self) -> Bytes {
        self.bytes.range(self.bytes.len().saturating_sub(OUTPUT_BYTES_MAX)..).copied().collect()
    }

    /// An empty buffer counts too, which limits their number.
    fn cost(&self) -> usize {
        self.bytes.capacity().max(OUTPUT_BYTES_MAX)
    }
}

/// The buffers of the attempts that ended last, from which their watchers read the final lines.
#[derive(Default)]
pub(super) struct EndedBuffers {
    buffers: VecDeque<((u64, u32), Buffer)>,
    bytes: usize,
}

impl EndedBuffers {
    pub fn push(&mut self, job: u64, attempt: u32, buffer: Buffer) {
        self.bytes += buffer.cost();
        self.buffers.push_back(((job, attempt), buffer));
        while self.bytes > ENDED_BYTES_MAX
            && let Some((_, oldest)) = self.buffers.pop_front()
        {
            self.bytes -= oldest.cost();
        }
    }

    pub fn read(&mut self, job: u64, attempt: u32, offset: Option<u64>) -> OutputChunk {
        match self.buffers.iter_mut().rfind(|(key, _)| *key == (job, attempt)) {
            Some((_, buffer)) => buffer.read(offset, OutputStatus::Complete),
            None => OutputChunk { status: OutputStatus::NotHeld.into(), ..OutputChunk::default() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_keeps_more_once_it_is_watched_and_offsets_reveal_gaps() {
        let all: Vec<u8> = (0..3 * UNWATCHED_BYTES_MAX).map(|at| (at % 251) as u8).collect();
        let (before, after) = all.split_at(UNWATCHED_BYTES_MAX + 7);
        let mut buffer = Buffer::default();
        before.chunks(1_000).for_each(|part| buffer.append(part));
        assert_eq!(buffer.cost(), UNWATCHED_BYTES_MAX);
        assert_eq!(buffer.read(Some(0), OutputStatus::Open).offset, 7);
        buffer.append(after);
        let mut read = |offset| buffer.read(offset, OutputStatus::Open).data;
        assert_eq!(read(Some(9)), all[9..9 + CHUNK_BYTES_MAX]);
        assert_eq!(read(None), all[all.len() - CHUNK_BYTES_MAX..]);
        assert!(read(Some(u64::MAX)).is_empty());
        assert_eq!(buffer.end(), all[all.len() - OUTPUT_BYTES_MAX..]);
    }

    #[test]
    fn the_oldest_ended_buffers_are_dropped() {
        let mut ended = EndedBuffers::default();
        (0..=(ENDED_BYTES_MAX / OUTPUT_BYTES_MAX) as u64).for_each(|job| ended.push(job, 1, Buffer::default()));
        let found = [(0, 1), (1, 1), (1, 2)].map(|(job, attempt)| ended.read(job, attempt, None).status());
        assert_eq!(found, [OutputStatus::NotHeld, OutputStatus::Complete, OutputStatus::NotHeld]);
    }
}
