//! Limits how far RocksDB's compactions may fall behind. Its own remedy, stalling writes, would also stop heartbeats
//! and results, so the node refuses submissions instead.

use std::sync::atomic::{AtomicBool, Ordering};

/// Four times the highest number at which a compaction begins. A read may have to search each of these files.
const FILES_MAX: u64 = 96;
/// RocksDB's default for slowing down writes. One compaction of a large store can raise its estimate by gigabytes.
const BYTES_MAX: u64 = 64 << 30;

/// Compactions that have yet to be done.
#[derive(Clone, Copy, Debug, Default)]
pub struct Debt {
    /// RocksDB's estimate of the bytes to rewrite.
    pub bytes: u64,
    /// The highest number of files in level 0 of any column family.
    pub files: u64,
}

impl Debt {
    pub fn merge(self, other: Debt) -> Debt {
        Debt { bytes: self.bytes + other.bytes, files: self.files.max(other.files) }
    }
}

/// Whether the debt has reached a limit, and has not fallen below half of it since.
#[derive(Default)]
pub struct DebtLimit {
    is_behind: AtomicBool,
}

impl DebtLimit {
    pub fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Relaxed)
    }

    /// Takes the node's current debt, and logs changes.
    pub fn update(&self, Debt { bytes, files }: Debt) {
        let divisor = if self.is_behind() { 2 } else { 1 };
        let is_behind = bytes >= BYTES_MAX / divisor || files >= FILES_MAX / divisor;
        match (self.is_behind.swap(is_behind, Ordering::Relaxed), is_behind) {
            (false, true) => tracing::warn!(
                pending_mib = bytes >> 20,
                pending_mib_max = BYTES_MAX >> 20,
                level0_files = files,
                level0_files_max = FILES_MAX,
                "compaction is behind: refusing submissions; if this recurs, raise compaction_threads, use a faster \
                 disk or add nodes"
            ),
            (true, false) => tracing::info!("compaction has caught up: accepting submissions"),
            _ => {}
        }
    }

    /// The reason why `node` refuses submissions, with advice; `None`: they are accepted.
    pub fn refusal(&self, node: u32) -> Option<String> {
        self.is_behind().then(|| {
            format!(
                "node {node} is receiving jobs faster than it can compact its storage; try again later. If this \
                 recurs, an operator should raise compaction_threads, use a faster disk or add nodes"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn submissions_are_refused_until_half_of_the_debt_is_gone() {
        let limit = DebtLimit::default();
        let refuses = |gib: u64, files: u64| {
            limit.update(Debt { bytes: gib << 30, files });
            limit.refusal(7).is_some()
        };
        assert_eq!([95, 96, 48, 47, 95].map(|files| refuses(0, files)), [false, true, true, false, false]);
        assert_eq!([63, 64, 32, 31, 63].map(|gib| refuses(gib, 0)), [false, true, true, false, false]);
    }
}
