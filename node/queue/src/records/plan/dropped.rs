//! The unsuccessful work jobs that a workflow goes on without.

use crate::records::ranges::Ranges;
use serde::{Deserialize, Serialize};

/// Positions of jobs that no retry runs, and that the task does not need for its success.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Dropped {
    /// Later jobs have their input. They stay replaced, because that input would otherwise be read twice.
    pub replaced: Ranges,
    /// Their input is missing from the result, so the task is incomplete.
    pub excluded: Ranges,
}

impl Dropped {
    pub fn count(&self) -> u32 {
        self.replaced.count().saturating_add(self.excluded.count())
    }

    pub fn iter(&self) -> impl Iterator<Item = std::ops::Range<u32>> {
        self.replaced.iter().chain(self.excluded.iter())
    }
}
