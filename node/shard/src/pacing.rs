//! Commits in short rounds while submissions keep arriving, so that they share entries, messages and syncs.
//!
//! After a commit, a paced leader pauses before it proposes again. That helps only if clients send regardless of the
//! replies. Clients that wait for a reply send again at once and then fall silent, and a pause would just slow them down.
//! So pacing goes on only while submissions arrive late in the pauses. Without pacing, a leader tries a pause now and then.

use std::mem::{replace, take};

/// The pause after a commit, µs. Timers have a resolution of 1 ms, so it may last that much longer.
const PAUSE_US: u64 = 1_500;
/// A submission that arrives this long after a commit is no reaction to it, µs.
const LATE_US: u64 = 1_000;
/// Submissions that are further apart than this gain too little for the delay, µs.
const INTERVAL_US: u64 = 1_250;
/// After this long without an entry, the load that was measured has ended, µs.
const IDLE_US: u64 = 20_000;
/// Number of entries without a pause after which one is tried. That costs waiting clients at most a twentieth of their time.
const TRIAL_ENTRIES: u32 = 64;
/// Pacing ends after at most this many useless pauses in a row.
const CREDIT_MAX: u32 = 16;

/// Times are monotonic.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    /// Useful pauses minus useless ones.
    credit: u32,
    /// Entries since the last pause.
    unpaced: u32,
    pauses: bool,
    /// When the last entry was found committed.
    committed_us: Option<u64>,
    proposed_us: u64,
    /// The submissions since then that arrived while another was unanswered, and whether one of them was late.
    overlaps: u64,
    has_late_overlap: bool,
}

impl Pacing {
    /// Notes what has happened since the last turn. Returns until when commands should wait.
    pub fn turn(&mut self, now_us: u64, is_committed: bool, overlaps: u64) -> Option<u64> {
        self.overlaps += overlaps;
        let committed_us = is_committed.then(|| *self.committed_us.get_or_insert(now_us))?;
        self.has_late_overlap |= overlaps > 0 && now_us >= committed_us + LATE_US;
        Some(committed_us + PAUSE_US).filter(|until_us| self.pauses && now_us < *until_us)
    }

    pub fn proposed(&mut self, now_us: u64) {
        let waited_us = self.committed_us.take().map_or(0, |committed_us| now_us.saturating_sub(committed_us));
        let (overlaps, round_us) =
            (take(&mut self.overlaps), now_us.saturating_sub(replace(&mut self.proposed_us, now_us)));
        let was_useful = take(&mut self.has_late_overlap) && overlaps * INTERVAL_US >= round_us;
        if waited_us >= IDLE_US {
            *self = Pacing::default();
        } else if !self.pauses {
            self.unpaced = self.unpaced.saturating_add(1);
            self.pauses = self.unpaced >= TRIAL_ENTRIES && overlaps > 0;
        } else if waited_us >= PAUSE_US {
            self.credit = if was_useful { CREDIT_MAX.min(self.credit + 1) } else { self.credit.saturating_sub(1) };
            (self.pauses, self.unpaced) = (self.credit > 0, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT_US: u64 = 400;

    /// Runs a leader for a second. Submissions arrive every `interval_us`, and each of the `clients` sends another one
    /// 200 µs after its reply. Returns the numbers of submissions and entries.
    fn run(interval_us: u64, clients: u32) -> (u32, u32) {
        let (mut pacing, mut submissions, mut entries) = (Pacing::default(), 0, 0);
        let (mut waiting, mut in_flight, mut commit_us) = (clients, 0, 0);
        let mut returns = std::collections::BTreeMap::new();
        for now_us in (0..1_000_000).step_by(50) {
            if now_us == commit_us {
                returns.insert(now_us + 200, std::mem::take(&mut in_flight).min(clients));
            }
            let arrived = u32::from(now_us % interval_us == 50) + returns.remove(&now_us).unwrap_or(0);
            waiting += arrived;
            let overlaps = arrived.min((waiting + in_flight).saturating_sub(1));
            if pacing.turn(now_us, in_flight == 0, overlaps.into()).is_none() && in_flight == 0 && waiting > 0 {
                pacing.proposed(now_us);
                (in_flight, commit_us) = (std::mem::take(&mut waiting), now_us + COMMIT_US);
                (submissions, entries) = (submissions + in_flight, entries + 1);
            }
        }
        (submissions, entries)
    }

    #[test]
    fn steady_arrivals_share_entries() {
        let (submissions, entries) = run(250, 0);
        assert!(submissions > 3_990 && entries < 600, "{submissions} in {entries} entries");
    }

    #[test]
    fn lone_submissions_and_waiting_clients_are_hardly_slowed() {
        assert_eq!(run(2_000, 0), (500, 500));
        let unpaced = (1_000_000 / (COMMIT_US + 200)) as u32;
        assert!(run(u64::MAX, 1).0 >= unpaced);
        assert!(run(u64::MAX, 8).0 >= 8 * unpaced * 95 / 100);
    }
}
