//! Reports fewer of the changes to a busy queue while all its workers are connected to this node. Such a queue changes
//! with every entry, so its hints would take more frames than its replication.

use super::Source;
use std::collections::BTreeSet;

/// Changes that nobody waits for are reported once in this time, ms. A worker that arrives at another node may learn of
/// a job that much later, and only if the queue has just had another one.
const WINDOW_MS: u64 = 20;
/// Another node counts as interested for this long after it has asked for a lease, ms. By then its reports say whether
/// requests wait there.
const INTEREST_MS: u64 = 1_000;

#[derive(Default)]
pub struct Damper {
    /// The sources that were reported in the current window, and those of them that have changed again.
    told: BTreeSet<Source>,
    held: BTreeSet<Source>,
    until_ms: u64,
}

impl Damper {
    /// Returns the changes to report now. `asked_ms` is when another node last asked for a lease, and `is_awaited` says
    /// whether a request for a queue waits at another node.
    pub fn pass(
        &mut self,
        mut changed: BTreeSet<Source>,
        asked_ms: Option<u64>,
        is_awaited: impl Fn(u32) -> bool,
        now_ms: u64,
    ) -> BTreeSet<Source> {
        changed.append(&mut self.held);
        if now_ms >= self.until_ms {
            self.told.clear();
            self.until_ms = now_ms + WINDOW_MS;
        }
        if asked_ms.is_none_or(|asked_ms| now_ms >= asked_ms + INTEREST_MS) {
            self.held = changed.extract_if(.., |source| self.told.contains(source) && !is_awaited(source.1)).collect();
        }
        self.told.extend(&changed);
        changed
    }

    /// When [`Damper::pass`] must be called even without further changes.
    pub fn due_ms(&self) -> Option<u64> {
        (!self.held.is_empty()).then_some(self.until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_changes_that_nobody_waits_for_are_held_back() {
        let (mut damper, [busy, quiet, awaited]) = (Damper::default(), [(1, 7), (1, 8), (1, 9)]);
        let mut pass = |changed: &[Source], asked_ms, now_ms| {
            let passed = damper.pass(changed.iter().copied().collect(), asked_ms, |queue| queue == 9, now_ms);
            (Vec::from_iter(passed), damper.due_ms())
        };
        assert_eq!(pass(&[busy, awaited], None, 100), (vec![busy, awaited], None));
        assert_eq!(pass(&[busy, quiet, awaited], None, 102), (vec![quiet, awaited], Some(120)));
        assert_eq!(pass(&[], None, 120), (vec![busy], None));
        assert_eq!(pass(&[busy], None, 122), (vec![], Some(140)));
        assert_eq!(pass(&[], Some(123), 124), (vec![busy], None));
    }
}
