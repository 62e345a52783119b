//! Keeps a backlog at its size by pausing either the submitters or the workers, whichever are ahead.

use crate::args::Lifecycle;
use crate::harness::ledger::Ledger;
use std::time::Duration;
use tokio::sync::Mutex;

/// How often the paused side checks whether it may continue.
pub const POLL: Duration = Duration::from_millis(1);
/// How many batches each submitter may be ahead, so that a short delay on one side does not pause the other.
const BATCHES_AHEAD: u64 = 4;

#[derive(Clone, Copy, Debug)]
pub enum Side {
    Submitters,
    Workers,
}

#[derive(Debug)]
pub struct Backlog {
    least: u64,
    most: u64,
    /// Once this many jobs are submitted, the backlog drains.
    total: u64,
    /// Only one task of each side polls, because thousands may be paused.
    pollers: [Mutex<()>; 2],
}

impl Backlog {
    pub fn new(load: &Lifecycle) -> Backlog {
        let least = u64::from(load.backlog);
        let most = least + BATCHES_AHEAD * u64::from(load.batch) * u64::from(load.parallel(load.submitters));
        Backlog { least, most, total: load.total_jobs().into(), pollers: Default::default() }
    }

    pub fn pauses(&self, side: Side, ledger: &Ledger) -> bool {
        let submitted = ledger.submitted.get();
        let live = submitted.saturating_sub(ledger.ended.get());
        match side {
            Side::Submitters => live > self.most,
            Side::Workers => live < self.least && submitted < self.total,
        }
    }

    pub async fn resumed(&self, side: Side, ledger: &Ledger) {
        let _polling = self.pollers[side as usize].lock().await;
        while self.pauses(side, ledger) {
            tokio::time::sleep(POLL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_side_that_is_ahead_pauses_until_the_backlog_drains() {
        let backlog = Backlog { least: 100, most: 110, total: 500, pollers: Default::default() };
        for (submitted, ended, paused) in [
            (300, 189, [true, false]),
            (300, 200, [false, false]),
            (300, 201, [false, true]),
            (500, 499, [false, false]),
        ] {
            let ledger = Ledger::new();
            ledger.submitted.add(submitted);
            ledger.ended.add(ended);
            assert_eq!([Side::Submitters, Side::Workers].map(|side| backlog.pauses(side, &ledger)), paused, "{ended}");
        }
    }
}
