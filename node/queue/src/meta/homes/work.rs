//! Estimates how the submitted work is spread over the positions.

use moso_proto::homes::QUEUE_BITS;
use std::collections::VecDeque;

/// The samples of earlier looks count until there are this many, but for at most this many looks.
const SAMPLES_ENOUGH: usize = 2_048;
pub(super) const LOOKS_MAX: usize = 16;
/// The estimate consists of about this many equal pieces.
const PIECES: u64 = 4_096;
/// A position that is sampled this often belongs to a frequent key.
const FREQUENT: usize = 3;

/// The position of a recent submission, and how much work it stands for.
pub type Sample = (u32, u64);

/// The samples of the last looks, the latest first.
#[derive(Default)]
pub(super) struct Work(VecDeque<Vec<Sample>>);

impl Work {
    pub fn add(&mut self, samples: Vec<Sample>) {
        self.0.push_front(samples);
        let mut count = 0;
        let is_needed = |look: &&Vec<Sample>| {
            count += look.len();
            count - look.len() < SAMPLES_ENOUGH
        };
        self.0.truncate(self.0.iter().take(LOOKS_MAX).take_while(is_needed).count());
    }

    /// Returns sorted samples without the noise of their positions. Those are hashes, so a queue's work is spread evenly
    /// over its range, except for that of frequent keys.
    pub fn estimate(&self) -> Vec<Sample> {
        let mut samples: Vec<Sample> = self.0.iter().flatten().map(|&(at, work)| (at, work * PIECES)).collect();
        samples.sort_unstable();
        let (piece, mut estimate) = ((sum(&samples) / PIECES).max(1), Vec::new());
        for queue in samples.chunk_by(|a, b| a.0 >> QUEUE_BITS == b.0 >> QUEUE_BITS) {
            let mut even = 0;
            for same in queue.chunk_by(|a, b| a.0 == b.0) {
                match same.len() {
                    ..FREQUENT => even += sum(same),
                    _ => estimate.push((same[0].0, sum(same))),
                }
            }
            let (first, pieces) = (queue[0].0 >> QUEUE_BITS << QUEUE_BITS, even.div_ceil(piece));
            estimate.extend((0..pieces).map(|nth| (first + ((nth << QUEUE_BITS) / pieces) as u32, even / pieces)));
        }
        estimate.sort_unstable();
        estimate
    }
}

fn sum(samples: &[Sample]) -> u64 {
    samples.iter().map(|(_, work)| work).sum()
}
