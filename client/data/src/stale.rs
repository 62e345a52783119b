//! Finds the jobs that a changed input file or row makes stale. The cluster then runs them again.

use crate::error::Result;
use crate::location::Input;
use crate::manifest::Manifest;
use crate::split::Jobs;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_client::Client;
use moso_client::v1::{JobView, Positions, TaskView};
use moso_proto::JobState;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of ranges in a request.
const RANGES_MAX: usize = 10_000;
/// Maximum number of jobs that are read at a time.
const CALLS_MAX: usize = 16;

/// Gives `jobs` the files that have `changed`, by their positions among the inputs. Returns the jobs that read them.
///
/// A change that a job may have made itself is left out, because running the job again would repeat it.
/// `is_unattended`: the caller keeps looking for changes, so that would never end.
pub(crate) async fn accept(
    client: &Client,
    (task, manifest): (&TaskView, &Manifest),
    jobs: &mut Jobs,
    mut changed: BTreeMap<usize, Input>,
    is_unattended: bool,
) -> Result<Vec<Positions>> {
    let has_outputs = manifest.output().is_some();
    if is_unattended || !has_outputs {
        let read = |index: u32| client.job(task.first_job_id + u64::from(index));
        let views: Vec<JobView> =
            stream::iter(readers(jobs, &changed)).map(read).buffered(CALLS_MAX).try_collect().await?;
        for job in views {
            for at in jobs.ranges.get(job.index as usize).cloned().unwrap_or_default() {
                if changed.get(&at).is_some_and(|file| may_have_written(&job, file, has_outputs, is_unattended)) {
                    changed.remove(&at);
                }
            }
        }
    }
    let stale = readers(jobs, &changed);
    changed.into_iter().for_each(|(at, now)| jobs.inputs[at] = now);
    Ok(ranges(stale))
}

fn readers(jobs: &Jobs, changed: &BTreeMap<usize, Input>) -> Vec<u32> {
    let reading = (0..).zip(&jobs.ranges).filter(|(_, files)| changed.range((*files).clone()).next().is_some());
    reading.map(|(index, _)| index).collect()
}

/// A job with outputs cannot finish if its input changes while it runs.
fn may_have_written(job: &JobView, file: &Input, has_outputs: bool, is_unattended: bool) -> bool {
    let modified_ms = file.stamp.modified_ms;
    let is_in_time = file.is_path() && job.attempt > 0 && (job.ended_ms == 0 || modified_ms <= job.ended_ms);
    is_in_time
        && match job.state.parse::<JobState>() {
            Ok(JobState::Finished) => !has_outputs && modified_ms >= job.leased_ms,
            Ok(state) if state.is_leased() => true,
            _ => is_unattended,
        }
}

/// Ascending positions as ranges. If these are too many, the shortest gaps are included.
pub(crate) fn ranges(positions: Vec<u32>) -> Vec<Positions> {
    let gaps = (1..positions.len()).map(|at| (positions[at] - positions[at - 1], at));
    let mut gaps: Vec<(u32, usize)> = gaps.filter(|(gap, _)| *gap > 1).collect();
    gaps.sort_unstable();
    let starts: BTreeSet<usize> = gaps.into_iter().rev().take(RANGES_MAX - 1).map(|(_, at)| at).collect();
    let mut ranges: Vec<Positions> = Vec::new();
    for (at, position) in positions.into_iter().enumerate() {
        match ranges.last_mut().filter(|_| !starts.contains(&at)) {
            Some(last) => last.end = position + 1,
            None => ranges.push(Positions { start: position, end: position + 1 }),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_cover_every_job_and_fit_into_a_request() {
        let pairs = |positions| Vec::from_iter(ranges(positions).iter().map(|range| (range.start, range.end)));
        assert_eq!(pairs(vec![1, 2, 3, 7, 9, 10]), [(1, 4), (7, 8), (9, 11)]);
        let many = pairs([0].into_iter().chain((0..RANGES_MAX as u32).map(|at| 2 + 3 * at)).collect());
        assert_eq!((many.len(), many[0], many[1]), (RANGES_MAX, (0, 3), (5, 6)));
    }

    #[test]
    fn a_job_that_edits_its_input_is_not_stale() {
        let job = JobView { state: "finished".into(), attempt: 1, leased_ms: 10, ended_ms: 20, ..JobView::default() };
        let failed = JobView { state: "failed".into(), ..job.clone() };
        let at = |modified_ms| {
            let mut file = Input::new("/in/a", 1);
            file.stamp.modified_ms = modified_ms;
            file
        };
        assert_eq!([5, 15, 25].map(|ms| may_have_written(&job, &at(ms), false, false)), [false, true, false]);
        assert!(!may_have_written(&job, &at(15), true, true));
        assert_eq!([false, true].map(|watches| may_have_written(&failed, &at(15), true, watches)), [false, true]);
    }
}
