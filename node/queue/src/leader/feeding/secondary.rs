//! Gives each job its files of the secondary inputs, such as pile-up or a database.

use crate::records::plan::feed::{JobSlice, Supply};
use std::ops::Range;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Secondary {
    pub amount: Amount,
    pub reuse: Reuse,
}

/// How many files of each supply a job gets.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Amount {
    All,
    PerJob(u64),
    /// So many for each of its ranges, rounded up.
    PerRange(f64),
}

/// What happens if too few files are left for a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reuse {
    Never,
    /// It gets them, and the first ones.
    Wrap,
    /// It gets only the first ones.
    Restart,
}

impl Secondary {
    /// The number of files that belong to each primary file, if files can be paired.
    pub(super) fn per_file(self) -> Option<u64> {
        match self.amount {
            Amount::PerRange(ratio) if ratio.fract() == 0.0 && self.reuse != Reuse::Restart => Some(ratio as u64),
            _ => None,
        }
    }

    /// Takes the files for a job with so many ranges. `paired` has the positions of its primary files, if these determine
    /// the secondary ones. Returns `None` if there are too few.
    pub(super) fn take(self, supply: &mut Supply, ranges: u64, paired: Option<Range<u32>>) -> Option<[Range<u32>; 2]> {
        let length = supply.files.len() as u64;
        let (mut start, count) = match (self.amount, paired.zip(self.per_file())) {
            (_, Some((files, each))) => {
                (each.saturating_mul(files.start.into()), each.saturating_mul(files.len() as u64))
            }
            (Amount::All, _) => (0, length),
            (Amount::PerJob(count), _) => (supply.used, count),
            (Amount::PerRange(ratio), _) => (supply.used, (ratio * ranges as f64).ceil() as u64),
        };
        if start.saturating_add(count) > length {
            start = match self.reuse {
                Reuse::Never => return None,
                Reuse::Wrap => start.checked_rem(length)?,
                Reuse::Restart => 0,
            };
        }
        supply.used = start.saturating_add(count);
        let (first, end) = (supply.files.start, start + count.min(length));
        Some([first + start as u32..first + end.min(length) as u32, first..first + end.saturating_sub(length) as u32])
    }

    /// The number of files without which a job cannot run, even if files are reused.
    pub(super) fn least(self, ranges: u64) -> u64 {
        match self.amount {
            Amount::All => 1,
            Amount::PerJob(count) => count,
            Amount::PerRange(ratio) => (ratio * ranges as f64).ceil() as u64,
        }
    }
}

/// An upper bound for the size of a job's secondary files, which needs no rows.
pub fn secondary_bytes(supplies: &[Supply], slice: &JobSlice) -> u64 {
    let bytes = slice.secondary.iter().filter_map(|(_, files)| {
        let supply = supplies.get(supplies.partition_point(|supply| supply.files.end <= files.start))?;
        Some(supply.largest_bytes.saturating_mul(files.len() as u64).min(supply.total_bytes))
    });
    bytes.fold(0, u64::saturating_add)
}
