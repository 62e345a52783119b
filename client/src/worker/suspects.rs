//! Separates jobs whose workers keep falling silent, because one of them may be crashing these workers.
//!
//! The jobs that were lost together may be in different shards, so only the worker sees them all. The cause may also
//! have been a bad machine, so they are spread out step by step. Other jobs fill the remaining slots.

use std::time::Duration;

/// A suspect starts this late, so that the return of the others has left the worker before it can crash.
pub(super) const START_DELAY: Duration = Duration::from_millis(1_500);

/// The pause after a worker had to decline all jobs of a reply, so that it does not churn through a backlog of them.
pub(super) const DECLINE_PAUSE: Duration = Duration::from_millis(500);

pub(super) fn is_suspect(lost_workers: u32) -> bool {
    lost_workers >= 2
}

/// Whether a job is kept away from jobs that run only once, which a single crash would fail.
pub(super) fn is_dangerous(lost_workers: u32) -> bool {
    lost_workers >= 3
}

/// Whether jobs that have lost these numbers of workers may share a worker. A job with two attempts can lose four
/// workers for free, so by then it must be the only suspect.
pub(super) fn may_share(lost_workers: impl Iterator<Item = u32>, slots: usize) -> bool {
    let suspects = lost_workers.filter(|lost| is_suspect(*lost));
    let (count, worst) = suspects.fold((0, 0), |(count, worst), lost| (count + 1, lost.max(worst)));
    let most = match worst {
        ..=2 => slots.div_ceil(2),
        3 => slots.div_ceil(8),
        _ => 1,
    };
    count <= most
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_job_loses_more_than_four_workers_to_one_that_crashes_them() {
        for slots in [2, 8, 384] {
            // The first job is the culprit. In the worst case the same neighbours are offered first each time.
            let mut lost = vec![0; slots];
            for _ in 0..9 {
                let taken = (1..=slots).take_while(|count| may_share(lost[..*count].iter().copied(), slots)).count();
                lost[..taken].iter_mut().for_each(|count| *count += 1);
            }
            assert!(lost[0] == 9 && lost[1..].iter().all(|count| *count <= 4), "{lost:?}");
        }
        assert!(may_share([9, 1, 1, 0].into_iter(), 4));
    }
}
