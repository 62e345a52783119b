//! The table of submissions that are recognised when they are repeated.

use crate::base::limits::{ARRAY_JOBS_MAX, SEQ_MAX};
use crate::machine::tables::Loading;
use crate::records::effect::Effects;
use std::collections::BTreeMap;

/// A remembered submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    pub task: u64,
    pub jobs: u32,
    pub content: u64,
}

/// A chunk of this many submissions is split.
const CHUNK: usize = 128;

/// IDs and records, sorted. Numbers are quicker to compare than bytes.
type Chunk = Vec<(u128, [u8; 16])>;

#[derive(Default)]
pub(crate) struct Submissions {
    /// By the lowest ID that each may hold. IDs arrive nearly in order, which would leave a tree's nodes half empty.
    chunks: BTreeMap<u128, Chunk>,
    len: usize,
    /// Ids and records that the current entry has added.
    added: Vec<([u8; 16], [u8; 16])>,
    /// The current entry has forgotten the submissions with smaller ids.
    forgotten_below: Option<[u8; 16]>,
    /// And those from this id on.
    forgotten_from: Option<[u8; 16]>,
}

impl Submissions {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn memory_bytes(&self) -> usize {
        self.len * 40
    }

    pub fn get(&self, id: &[u8; 16]) -> Option<Known> {
        let id = u128::from_be_bytes(*id);
        let (_, chunk) = self.chunks.range(..=id).next_back()?;
        chunk.binary_search_by_key(&id, |(id, _)| *id).ok().map(|at| Known::decode(chunk[at].1))
    }

    /// In the order of their ids.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = ([u8; 16], Known)> {
        self.chunks.values().flatten().map(|(id, record)| (id.to_be_bytes(), Known::decode(*record)))
    }

    pub fn first(&self) -> Option<[u8; 16]> {
        self.iter().next().map(|(id, _)| id)
    }

    pub fn has_from(&self, id: [u8; 16]) -> bool {
        self.iter().next_back().is_some_and(|(last, _)| last >= id)
    }

    pub fn last_below(&self, id: [u8; 16]) -> Option<[u8; 16]> {
        let id = u128::from_be_bytes(id);
        let mut earlier = self.chunks.range(..id).flat_map(|(_, chunk)| chunk);
        earlier.rfind(|(other, _)| *other < id).map(|(other, _)| other.to_be_bytes())
    }

    pub fn insert(&mut self, id: [u8; 16], known: Known) {
        self.load(id, known.encode(), Loading);
        self.added.push((id, known.encode()));
    }

    pub fn forget_below(&mut self, id: [u8; 16]) {
        let kept = self.split_off(id);
        self.len -= std::mem::replace(&mut self.chunks, kept).values().map(Vec::len).sum::<usize>();
        self.forgotten_below = self.forgotten_below.max(Some(id));
    }

    pub fn forget_from(&mut self, id: [u8; 16]) {
        self.len -= self.split_off(id).values().map(Vec::len).sum::<usize>();
        self.forgotten_from = Some(id);
    }

    /// Takes the chunks with this ID and all larger ones.
    fn split_off(&mut self, id: [u8; 16]) -> BTreeMap<u128, Chunk> {
        let id = u128::from_be_bytes(id);
        let mut later = self.chunks.split_off(&id);
        if let Some(mut last) = self.chunks.last_entry() {
            let at = last.get().partition_point(|(other, _)| *other < id);
            later.extend(Some((id, last.get_mut().split_off(at))).filter(|(_, tail)| !tail.is_empty()));
        }
        later
    }

    pub fn load(&mut self, id: [u8; 16], record: [u8; 16], _: Loading) {
        let id = u128::from_be_bytes(id);
        let chunk = match self.chunks.range_mut(..=id).next_back() {
            Some((_, chunk)) => chunk,
            None => self.chunks.entry(0).or_default(),
        };
        match chunk.binary_search_by_key(&id, |(id, _)| *id) {
            Ok(at) => chunk[at].1 = record,
            Err(at) => {
                if chunk.len() == chunk.capacity() {
                    chunk.reserve_exact(CHUNK / 8);
                }
                chunk.insert(at, (id, record));
                self.len += 1;
            }
        }
        if chunk.len() == CHUNK {
            let later = chunk.split_off(CHUNK * 3 / 4);
            chunk.shrink_to_fit();
            self.chunks.insert(later[0].0, later);
        }
    }

    pub fn take_marks(&mut self, effects: &mut Effects) {
        effects.submissions.append(&mut self.added);
        effects.submissions_below = effects.submissions_below.max(self.forgotten_below.take());
        effects.submissions_from = self.forgotten_from.take().or(effects.submissions_from);
    }
}

impl Known {
    fn encode(self) -> [u8; 16] {
        let mut record = [0; 16];
        record[..5].copy_from_slice(&self.task.to_le_bytes()[..5]);
        record[5..8].copy_from_slice(&self.jobs.to_le_bytes()[..3]);
        record[8..].copy_from_slice(&self.content.to_le_bytes());
        record
    }

    fn decode(record: [u8; 16]) -> Self {
        let part = |range: std::ops::Range<usize>| {
            record[range].iter().rev().fold(0u64, |sum, &byte| sum << 8 | u64::from(byte))
        };
        Known { task: part(0..5), jobs: part(5..8) as u32, content: part(8..16) }
    }
}

// A record has 40 bits for the task and 24 bits for the number of jobs.
const _: () = {
    assert!(SEQ_MAX < 1 << 40);
    assert!(ARRAY_JOBS_MAX < 1 << 24);
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_behaves_like_an_ordered_map() {
        let (mut table, mut model) = (Submissions::default(), BTreeMap::new());
        for step in 0..20_000 {
            let random = crate::base::hash::mix(step);
            let id = u128::from(step + random % 3_000).to_be_bytes();
            assert_eq!(table.get(&id), model.get(&id).copied());
            assert_eq!(table.last_below(id), model.range(..id).next_back().map(|(id, _)| *id));
            assert_eq!(table.has_from(id), model.range(id..).next().is_some());
            match random >> 54 {
                0 => {
                    table.forget_below(id);
                    model = model.split_off(&id);
                }
                1 => {
                    table.forget_from(id);
                    model.split_off(&id);
                }
                _ => {
                    let known = Known { task: step, jobs: 1, content: random };
                    table.insert(id, known);
                    model.insert(id, known);
                }
            }
            assert_eq!((table.len(), table.first()), (model.len(), model.keys().next().copied()));
        }
        assert!(table.iter().eq(model));
    }

    #[test]
    fn a_known_submission_comes_back() {
        let known = Known { task: SEQ_MAX, jobs: 10_000_000, content: u64::MAX - 5 };
        assert_eq!(Known::decode(known.encode()), known);
    }
}
