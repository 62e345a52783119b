//! Remembers single bodies that are damaged or missing, until they have been replaced or given up.

use super::pointers::place;
use crate::crc;
use crate::state::StateStore;
use moso_base::error::{Error, Result};
use std::collections::{BTreeMap, BTreeSet};

/// With more damaged bodies than this, the whole replica is rebuilt.
const OPEN_MAX: usize = 1_024;
/// A loss that has been forgotten is established again when the job is leased.
const LOST_MAX: usize = 65_536;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Defect {
    /// A lease did not find the body, but the job may have ended meanwhile.
    Suspected,
    Certain,
}

/// Shared between a state and its linked copies.
#[derive(Default)]
pub struct Defects {
    open: BTreeMap<u64, Defect>,
    lost: BTreeSet<u64>,
}

impl StateStore {
    pub fn note_defect(&self, seq: u64, defect: Defect) {
        let mut defects = self.logged.defects.lock();
        if defects.lost.contains(&seq) {
            return;
        }
        if defects.open.len() < OPEN_MAX || defects.open.contains_key(&seq) {
            defects.open.entry(seq).and_modify(|known| *known = defect.max(*known)).or_insert(defect);
        } else if defect == Defect::Certain {
            self.noted(Error::damaged(self.shard, "body", seq, format!("over {OPEN_MAX} bodies are unreadable")));
        }
    }

    /// Those of these bodies that have neither a row nor a pointer.
    pub fn absent_bodies(&self, mut seqs: BTreeSet<u64>) -> Result<Vec<u64>> {
        self.scan_pointers(0..=u64::MAX, |row| {
            for pointer in row {
                seqs.remove(&pointer.seq);
            }
            Ok(true)
        })?;
        let mut absent = Vec::new();
        for seqs in Vec::from_iter(seqs).chunks(32) {
            absent.extend(
                seqs.iter().zip(self.inline_bodies(seqs)?).filter(|(_, body)| body.is_none()).map(|(seq, _)| seq),
            );
        }
        Ok(absent)
    }

    pub fn defects(&self) -> BTreeMap<u64, Defect> {
        self.logged.defects.lock().open.clone()
    }

    pub(super) fn has_defect(&self, seq: u64) -> bool {
        self.logged.defects.lock().open.contains_key(&seq)
    }

    pub fn forget_defect(&self, seq: u64) {
        self.logged.defects.lock().open.remove(&seq);
    }

    /// Whether no replica had a sound copy of this body.
    pub fn is_body_lost(&self, seq: u64) -> bool {
        self.logged.defects.lock().lost.contains(&seq)
    }

    /// Whether this is the content that a body in the log should have. `None`: the body is not in the log.
    pub fn matches_pointer(&self, seq: u64, body: &[u8]) -> Result<Option<bool>> {
        Ok(self.pointer_row(seq)?[place(seq)]
            .map(|pointer| pointer.bytes as usize == body.len() && pointer.crc == crc::of(body)))
    }

    /// Replaces a damaged body in the log with a copy that [matches](Self::matches_pointer). Without one, drops the body,
    /// so that the rest of the state can be copied again.
    pub fn replace_body(&self, seq: u64, copy: Option<&[u8]>) -> Result<()> {
        let mut batch = self.writer();
        let known = self.known.lock();
        // A commit may have deleted or replaced the body meanwhile.
        if self.pointer_row(seq)?[place(seq)].is_some() {
            match copy {
                Some(body) => batch.put_body(seq, body),
                None => batch.delete_body(seq),
            }
            self.write_batch(batch, crate::rocks::at_once())?;
        }
        drop(known);
        let mut defects = self.logged.defects.lock();
        defects.open.remove(&seq);
        if copy.is_none() {
            if defects.lost.len() == LOST_MAX {
                defects.lost.pop_first();
            }
            defects.lost.insert(seq);
        }
        Ok(())
    }
}
