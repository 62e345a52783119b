//! Consecutive jobs of a step.

use crate::v1::Positions;
use serde::{Serialize, Serializer};
use std::ops::Range;

impl Positions {
    /// The position of each of the jobs.
    pub fn range(&self) -> Range<u32> {
        self.start..self.end
    }
}

impl Serialize for Positions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.range().serialize(serializer)
    }
}
