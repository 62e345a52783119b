//! Bodies in memory, by number. Jobs with neighbouring numbers usually come and go together, so their bodies share a
//! node of the tree.

use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

const CHUNK: u64 = 32;
/// A leader holds written bodies for at most this many writes, which are up to two seconds apart.
const HELD_WRITES_MAX: usize = 16;

#[derive(Default)]
struct Chunk {
    count: usize,
    bodies: [Option<Bytes>; CHUNK as usize],
}

#[derive(Default)]
pub(crate) struct Bodies {
    chunks: BTreeMap<u64, Box<Chunk>>,
    /// An empty chunk. When jobs come one by one, each would otherwise make its own.
    spare: Option<Box<Chunk>>,
}

impl Bodies {
    pub fn insert(&mut self, bodies: impl Iterator<Item = (u64, Bytes)>) {
        let mut bodies = bodies.peekable();
        while let Some(number) = bodies.peek().map(|(seq, _)| seq / CHUNK) {
            let chunk = self.chunks.entry(number).or_insert_with(|| self.spare.take().unwrap_or_default());
            while let Some((seq, body)) = bodies.next_if(|(seq, _)| seq / CHUNK == number) {
                chunk.count += usize::from(chunk.bodies[(seq % CHUNK) as usize].replace(body).is_none());
            }
        }
    }

    pub fn remove(&mut self, seqs: &[u64]) {
        for same in seqs.chunk_by(|a, b| a / CHUNK == b / CHUNK) {
            let Some(chunk) = self.chunks.get_mut(&(same[0] / CHUNK)) else { continue };
            chunk.count -= same.iter().filter_map(|seq| chunk.bodies[(seq % CHUNK) as usize].take()).count();
            if chunk.count == 0 {
                self.spare = self.chunks.remove(&(same[0] / CHUNK));
            }
        }
    }

    pub fn get(&self, seq: u64) -> Option<Bytes> {
        self.chunks.get(&(seq / CHUNK))?.bodies[(seq % CHUNK) as usize].clone()
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &Bytes)> {
        self.among(0..u64::MAX)
    }

    fn among(&self, seqs: Range<u64>) -> impl Iterator<Item = (u64, &Bytes)> {
        let chunks = self.chunks.range(seqs.start / CHUNK..=seqs.end / CHUNK);
        let all = chunks.flat_map(|(number, chunk)| (number * CHUNK..).zip(&chunk.bodies));
        all.filter(move |(seq, _)| seqs.contains(seq)).filter_map(|(seq, body)| Some((seq, body.as_ref()?)))
    }
}

/// The stored bodies of live jobs that will probably be leased within seconds. Each would otherwise cost a read from the
/// disk.
#[derive(Default)]
pub(crate) struct HeldBodies {
    pub bodies: Bodies,
    /// The oldest first.
    writes: VecDeque<HeldWrite>,
}

/// One write of the state.
pub(crate) struct Written<'a> {
    pub bodies: &'a Bodies,
    /// The numbers that were assigned since the previous write.
    pub seqs: Range<u64>,
    /// The size of its entries. A body is a slice of its entry, and keeps all of that in memory.
    pub log_bytes: usize,
    pub ended_jobs: usize,
    pub live_jobs: usize,
}

struct HeldWrite {
    seqs: Range<u64>,
    count: usize,
    log_bytes: usize,
    age: usize,
}

impl HeldBodies {
    /// Holds the bodies of a write if they are few or the backlog is short. In a short backlog, those of earlier writes
    /// stay too, up to `bytes_max`. The oldest have precedence, because they are leased first.
    pub fn add(&mut self, written: Written<'_>, mut bytes_max: usize) {
        let Written { bodies, seqs, log_bytes, ended_jobs, live_jobs } = written;
        let is_short = live_jobs <= ended_jobs * HELD_WRITES_MAX;
        self.writes.retain_mut(|write| {
            write.age += 1;
            let left: Vec<u64> = self.bodies.among(write.seqs.clone()).map(|(seq, _)| seq).collect();
            // The last few are usually delayed jobs.
            let is_useful = is_short && write.age < HELD_WRITES_MAX && left.len() > write.count / 8;
            let stays = is_useful && write.log_bytes <= bytes_max;
            if stays {
                bytes_max -= write.log_bytes
            } else {
                self.bodies.remove(&left)
            }
            stays
        });
        let count = bodies.among(seqs.clone()).count();
        if count > 0 && (is_short || count <= ended_jobs / 2) {
            self.bodies.insert(bodies.among(seqs.clone()).map(|(seq, body)| (seq, body.clone())));
            self.writes.push_back(HeldWrite { seqs, count, log_bytes, age: 0 });
        }
    }

    /// Forgets bodies that have changed, or whose jobs have ended.
    pub fn remove(&mut self, seqs: impl Iterator<Item = u64>) {
        let end = self.writes.back().map_or(0, |write| write.seqs.end);
        seqs.filter(|seq| *seq < end).for_each(|seq| self.bodies.remove(&[seq]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes writes of 100 jobs and 1,000 bytes, while jobs end in order behind a backlog. Returns how many of the last
    /// 2,000 that ended had their body in memory, and the most bodies that were held.
    fn hits(backlog: u64, bytes_max: usize) -> (usize, usize) {
        let (mut held, mut hits, mut most) = (HeldBodies::default(), 0, 0);
        for first in (backlog..backlog + 6_000).step_by(100) {
            let (seqs, mut bodies) = (first..first + 100, Bodies::default());
            bodies.insert(seqs.clone().map(|seq| (seq, Bytes::new())));
            let live_jobs = backlog as usize + 100;
            held.add(Written { bodies: &bodies, seqs, log_bytes: 1_000, ended_jobs: 100, live_jobs }, bytes_max);
            most = most.max(held.bodies.iter().count());
            let ended = first - backlog..first - backlog + 100;
            hits += ended.clone().filter(|seq| *seq >= 4_000 && held.bodies.get(*seq).is_some()).count();
            held.remove(ended);
        }
        (hits, most)
    }

    #[test]
    fn a_short_backlog_stays_in_memory_as_far_as_it_fits() {
        assert_eq!(hits(500, 5_000), (2_000, 600));
        let (hits_of_half, most) = hits(1_000, 5_000);
        assert!(hits_of_half >= 800 && most == 600, "{hits_of_half} {most}");
        assert_eq!(hits(2_000, usize::MAX), (0, 0), "it would be held for too long");
    }

    #[test]
    fn beside_a_long_backlog_bodies_are_held_only_while_most_jobs_end() {
        for (ended_jobs, is_held) in [(0, false), (1, false), (2, true)] {
            let (mut held, mut bodies) = (HeldBodies::default(), Bodies::default());
            bodies.insert(std::iter::once((9, Bytes::new())));
            held.add(Written { bodies: &bodies, seqs: 0..10, log_bytes: 1, ended_jobs, live_jobs: 1_000 }, 1);
            assert_eq!(held.bodies.get(9).is_some(), is_held, "{ended_jobs} jobs have ended");
        }
    }

    #[test]
    fn stragglers_do_not_keep_their_entries() {
        let (mut held, mut bodies) = (HeldBodies::default(), Bodies::default());
        bodies.insert((0..80).map(|seq| (seq, Bytes::new())));
        let write = |seqs| Written { bodies: &bodies, seqs, log_bytes: 1, ended_jobs: 80, live_jobs: 80 };
        held.add(write(0..80), 1);
        held.remove(0..70);
        assert!(held.bodies.get(69).is_none() && held.bodies.get(70).is_some());
        held.add(write(80..80), 1);
        assert_eq!(held.bodies.iter().count(), 0);
    }
}
