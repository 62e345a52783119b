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

#[derive(Default)]
pub(crate) struct Submissions {
    /// By id. Numbers are quicker to compare than bytes.
    known: BTreeMap<u128, Known>,
    /// Ids and records that the current entry has added.
    added: Vec<([u8; 16], [u8; 16])>,
    /// The current entry has forgotten the submissions with smaller ids.
    forgotten_below: Option<[u8; 16]>,
    /// And those from this id on.
    forgotten_from: Option<[u8; 16]>,
}

impl Submissions {
    pub fn len(&self) -> usize {
        self.known.len()
    }

    pub fn get(&self, id: &[u8; 16]) -> Option<&Known> {
        self.known.get(&u128::from_be_bytes(*id))
    }

    /// In the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = ([u8; 16], &Known)> {
        self.known.iter().map(|(id, known)| (id.to_be_bytes(), known))
    }

    pub fn first(&self) -> Option<[u8; 16]> {
        self.known.first_key_value().map(|(id, _)| id.to_be_bytes())
    }

    pub fn has_from(&self, id: [u8; 16]) -> bool {
        self.known.range(u128::from_be_bytes(id)..).next().is_some()
    }

    pub fn last_below(&self, id: [u8; 16]) -> Option<[u8; 16]> {
        self.known.range(..u128::from_be_bytes(id)).next_back().map(|(id, _)| id.to_be_bytes())
    }

    pub fn insert(&mut self, id: [u8; 16], known: Known) {
        self.known.insert(u128::from_be_bytes(id), known);
        self.added.push((id, known.encode()));
    }

    pub fn forget_below(&mut self, id: [u8; 16]) {
        self.known = self.known.split_off(&u128::from_be_bytes(id));
        self.forgotten_below = self.forgotten_below.max(Some(id));
    }

    pub fn forget_from(&mut self, id: [u8; 16]) {
        self.known.split_off(&u128::from_be_bytes(id));
        self.forgotten_from = Some(id);
    }

    pub fn load(&mut self, id: [u8; 16], record: [u8; 16], _: Loading) {
        self.known.insert(u128::from_be_bytes(id), Known::decode(record));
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
    fn a_known_submission_comes_back() {
        let known = Known { task: SEQ_MAX, jobs: 10_000_000, content: u64::MAX - 5 };
        assert_eq!(Known::decode(known.encode()), known);
    }
}
