//! The tasks that one worker must pass over, because it has [returned](crate::leader::returns) their jobs.

use std::ops::Range;

/// The numbers of the tasks and jobs that a worker must not get now, as ascending ranges.
#[derive(Clone, Debug, Default)]
pub struct Withheld(pub(crate) Vec<Range<u64>>);

impl Withheld {
    pub const NONE: &Withheld = &Withheld(Vec::new());

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, seq: u64) -> bool {
        self.0.get(self.0.partition_point(|range| range.end <= seq)).is_some_and(|range| range.contains(&seq))
    }
}
