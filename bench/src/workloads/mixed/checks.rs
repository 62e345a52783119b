//! The rules by which the operator's answers must agree with the ledger. Each returns what is wrong, if anything.

use crate::driver::census::compare_count;
use crate::driver::ledger::{Digest, Failure, Tally};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::time::Duration;

pub const HISTORY_LAG_MAX: Duration = Duration::from_mins(2);

/// A job or task in a list of failures.
#[derive(Clone, Copy)]
pub struct Listed {
    pub id: u64,
    pub ended_ms: u64,
}

/// A page of the newest failures may omit a known one only if it is full, and has nothing that ended earlier.
///
/// `ended_ms` asks the cluster when a failure ended. The bench's own times cannot decide that, because the time on which
/// busy nodes agree may lag behind the machine's clock by more than a job takes.
pub async fn newest_failures(
    (page, limit): (&[Listed], usize),
    known: &[Failure],
    id_of: fn(&Failure) -> u64,
    ended_ms: impl AsyncFn(Failure) -> Result<u64>,
) -> Result<()> {
    let ids: BTreeSet<u64> = page.iter().map(|listed| listed.id).collect();
    ensure!(ids.len() == page.len(), "it has {} entries twice", page.len() - ids.len());
    let oldest_ms = page.iter().map(|listed| listed.ended_ms).min().filter(|_| page.len() >= limit).unwrap_or(0);
    for failure in known {
        let id = id_of(failure);
        if failure.submitted_ms <= oldest_ms || ids.contains(&id) {
            continue;
        }
        let omits = format!("it has {} of {limit} possible entries, and omits {id}", page.len());
        let ended_ms = ended_ms(*failure).await.with_context(|| omits.clone())?;
        ensure!(ended_ms <= oldest_ms, "{omits}, which ended at {ended_ms} ms; the list goes back to {oldest_ms} ms");
    }
    Ok(())
}

pub fn all_failures(listed: Digest, known: Digest) -> Result<()> {
    compare_count("failed jobs", listed.count, known.count..=known.count)?;
    ensure!(listed == known, "the cluster lists other jobs as failed than the ledger has");
    Ok(())
}

pub fn recovery(tally: &Tally) -> Result<()> {
    let Tally { awaiting_retry, retried, .. } = *tally;
    ensure!(awaiting_retry == 0, "{awaiting_retry} of {} retried jobs did not run again", awaiting_retry + retried);
    Ok(())
}

/// Numbers of rows in the history.
#[derive(Clone, Copy, Default)]
pub struct Rows {
    pub finished: u64,
    pub unsuccessful: u64,
    pub in_killed_tasks: u64,
}

/// `failed` omits the jobs that were retried, even if they have not run again. Before `is_final`, tasks that are yet to
/// be killed have some rows too.
pub fn history_rows(rows: Rows, tally: &Tally, failed: u64, is_final: bool) -> Result<()> {
    compare_count("finished jobs in its history", rows.finished, tally.finished..=tally.finished)?;
    compare_count("failed jobs in its history", rows.unsuccessful, failed..=failed)?;
    let killed = tally.in_killed_tasks..=tally.in_killed_tasks;
    if is_final { compare_count("jobs of killed tasks in its history", rows.in_killed_tasks, killed) } else { Ok(()) }
}

pub fn history_lag(lag_s: f64) -> Result<()> {
    let limit_s = HISTORY_LAG_MAX.as_secs_f64();
    ensure!(lag_s <= limit_s, "the history was {lag_s:.0} s behind, and the limit is {limit_s} s");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn answers_fails_for_a_short_stale_or_repetitive_page() {
        let known = [1, 2, 3].map(|id| Failure { id, task_id: 0, submitted_ms: 100 + id * 10, failed_ms: 0 });
        for lag_ms in [0, 15] {
            let ended_ms = |id: u64| 100 + id * 10 + 1 - lag_ms;
            let passes = |ids: &[u64], is_recorded: bool| {
                let page: Vec<_> = ids.iter().map(|&id| Listed { id, ended_ms: ended_ms(id) }).collect();
                let ask = async |failure: Failure| is_recorded.then(|| ended_ms(failure.id)).context("it is live");
                newest_failures((&page, 2), &known, |failure| failure.id, ask).now_or_never().unwrap().is_ok()
            };
            assert!(passes(&[3, 2], true) && passes(&[4, 3], true));
            assert!([&[][..], &[3], &[3, 1], &[3, 3]].iter().all(|ids| !passes(ids, true)));
            assert!(!passes(&[2, 1], false));
        }
    }

    #[test]
    fn answers_fails_for_other_failures_or_counts() {
        let digest = |ids: &[u64]| {
            let mut digest = Digest::default();
            ids.iter().for_each(|id| digest.add(*id));
            digest
        };
        let passes = |ids: &[u64]| all_failures(digest(ids), digest(&[1, 4])).is_ok();
        assert!(passes(&[4, 1]) && !passes(&[1]) && !passes(&[2, 3]));
        assert_eq!([4, 5, 6, 7].map(|found| compare_count("jobs", found, 5..=6).is_ok()), [false, true, true, false]);
    }

    #[test]
    fn recovery_fails_if_a_job_does_not_run_again() {
        let left = |awaiting_retry| recovery(&Tally { retried: 9, awaiting_retry, ..Tally::default() });
        assert!(left(0).is_ok() && left(1).unwrap_err().to_string().starts_with("1 of 10"));
    }

    #[test]
    fn history_fails_for_missing_extra_or_late_rows() {
        let tally = Tally { finished: 9, in_killed_tasks: 5, ..Tally::default() };
        let passes = |[finished, unsuccessful, in_killed_tasks]: [u64; 3]| {
            history_rows(Rows { finished, unsuccessful, in_killed_tasks }, &tally, 2, true).is_ok()
        };
        assert!(passes([9, 2, 5]));
        assert_eq!([[8, 2, 5], [10, 2, 5], [9, 1, 5], [9, 3, 5], [9, 2, 4]].map(passes), [false; 5]);
        assert!(history_lag(120.0).is_ok() && history_lag(121.0).is_err());
    }
}
