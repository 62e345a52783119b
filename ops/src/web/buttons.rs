//! The actions that a page offers. Those that would change nothing are left out.

use moso_proto::JobState::{self, Cancelled, Closed, Defined, Failed, Finished, Throttled, Waiting};
use moso_proto::v1::{JobView, TaskView};

pub const OF_FAILED: [&str; 2] = ["retry", "delete"];

/// `is_complete`: the list has no other jobs, which could be in any state.
pub fn of_list(jobs: &[JobView], is_complete: bool) -> Vec<&'static str> {
    let has = |wanted: &dyn Fn(&JobView) -> bool| !is_complete || jobs.iter().any(wanted);
    let mut actions = offered(has(&|job| job.ended_ms == 0), has(&is_retrying), |state| has(&|job| is_in(job, state)));
    // The cluster runs finished jobs again only if they or their tasks are named.
    actions.retain(|action| *action != "rerun");
    actions.extend(has(&|job| job.ended_ms > 0).then_some("delete"));
    actions
}

pub fn of_job(job: &JobView) -> Vec<&'static str> {
    offered(job.ended_ms == 0, is_retrying(job), |state| is_in(job, state))
}

/// Whether the job waits for the end of a delay after an attempt, and not for its start time.
pub fn is_retrying(job: &JobView) -> bool {
    job.state == Defined.name() && job.attempt > 0
}

fn is_in(job: &JobView, state: JobState) -> bool {
    // A running job that is held keeps its state until its attempt ends.
    job.state == state.name() || state == Throttled && job.cause() == moso_proto::v1::JobCause::Held
}

pub fn of_task(task: &TaskView, has_retrying_jobs: bool) -> Vec<&'static str> {
    let counts = || task.counts.iter().chain(task.steps.iter().flat_map(|step| &step.counts));
    // A task can wait or be stopped while none of its jobs shows that, for example before it has any.
    let of_whole = match task.state.as_str() {
        "failed" | "aborted" | "finished" => Some(Failed),
        "paused" => Some(Throttled),
        "pending" => Some(Waiting),
        _ => (task.parent > 0).then_some(Waiting),
    };
    offered(task.ended_ms == 0, has_retrying_jobs, |state| {
        let is_stale = state == Failed && task.steps.iter().any(|step| step.stale > 0);
        is_stale || of_whole == Some(state) || counts().any(|count| count.jobs > 0 && count.state == state.name())
    })
}

/// `has`: whether there are jobs in a state.
fn offered(is_live: bool, is_retrying: bool, has: impl Fn(JobState) -> bool) -> Vec<&'static str> {
    let has_any = |states: &[JobState]| states.iter().any(|state| has(*state));
    let actions = [
        // A retry also ends the delay before a job's next attempt.
        ("retry", is_retrying || has_any(&[Failed, Cancelled, Closed])),
        ("rerun", !is_live && has(Finished)),
        ("hold", is_live),
        ("release", is_live && has(Throttled)),
        ("start", is_live && has_any(&[Waiting, Defined])),
        ("priority", is_live),
        ("kill", is_live),
    ];
    actions.into_iter().filter_map(|(action, applies)| applies.then_some(action)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::v1::StateCount;

    #[test]
    fn only_actions_that_change_something_are_offered() {
        let job = |state: &str, ended_ms| of_job(&JobView { state: state.into(), ended_ms, ..JobView::default() });
        assert_eq!(job("activated", 0), ["hold", "priority", "kill"]);
        assert!(job("throttled", 0).contains(&"release") && job("failed", 1) == ["retry"]);
        assert_eq!(job("finished", 1), ["rerun"]);
        assert_eq!(job("defined", 0), ["hold", "start", "priority", "kill"]);
        let retrying = [JobView { state: "defined".into(), attempt: 1, ..JobView::default() }];
        assert_eq!(of_list(&retrying, true), ["retry", "hold", "start", "priority", "kill"]);
        assert!(of_list(&retrying, false).contains(&"delete"));
        let task = |state: &str, ended_ms| {
            let counts = vec![StateCount { state: "finished".into(), jobs: 2 }];
            of_task(&TaskView { state: state.into(), ended_ms, counts, ..TaskView::default() }, false)
        };
        assert!(!task("done", 1).contains(&"retry") && task("aborted", 1).contains(&"retry"));
        let releases = |state| ["release", "start"].map(|action| task(state, 0).contains(&action));
        assert_eq!(["running", "paused", "pending"].map(releases), [[false, false], [true, false], [false, true]]);
    }
}
