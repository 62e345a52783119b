//! The names of output files that a task has reserved.

use serde::{Deserialize, Serialize};

/// Names that differ only in a serial number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameSeries {
    /// A fingerprint of the scope, and of the name without the number.
    pub pattern: u64,
    pub first: i64,
    /// The difference between consecutive numbers. 0: there is only one name.
    pub step: i64,
    /// More than 1 for merged outputs.
    pub jobs_per_name: u32,
}

impl NameSeries {
    /// The lowest and the highest number of a task with so many jobs. A task without jobs keeps its first name.
    fn bounds(&self, jobs: u32) -> (i128, i128) {
        let later = jobs.saturating_sub(1) / self.jobs_per_name.max(1);
        let (first, last) =
            (i128::from(self.first), i128::from(self.first) + i128::from(self.step) * i128::from(later));
        (first.min(last), first.max(last))
    }

    /// Whether tasks with these numbers of jobs may write the same name.
    pub fn overlaps(&self, jobs: u32, other: &NameSeries, other_jobs: u32) -> bool {
        let (own, others) = (self.bounds(jobs), other.bounds(other_jobs));
        let is_interleaved =
            self.step == other.step && (own.0 - others.0).checked_rem(self.step.into()).unwrap_or(0) != 0;
        self.pattern == other.pattern && own.0 <= others.1 && others.0 <= own.1 && !is_interleaved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_overlap_if_they_share_a_number() {
        let series = |first, step, jobs_per_name| NameSeries { pattern: 1, first, step, jobs_per_name };
        for (one, other, expected) in [
            (series(1, 1, 1), series(200, 1, 1), true),
            (series(1, 1, 1), series(201, 1, 1), false),
            (series(1, 1, 50), series(4, 1, 1), true),
            (series(1, 1, 50), series(5, 1, 1), false),
            (series(1, 2, 1), series(2, 2, 1), false),
            (series(300, -1, 1), series(1, 1, 1), true),
            (series(0, 0, 1), series(0, 0, 1), true),
            (series(1, 1, 1), NameSeries { pattern: 2, ..series(1, 1, 1) }, false),
        ] {
            assert_eq!(
                [one.overlaps(200, &other, 200), other.overlaps(200, &one, 200)],
                [expected; 2],
                "{one:?} {other:?}"
            );
        }
    }
}
