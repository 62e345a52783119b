//! The actions that a page offers. Those that would change nothing are left out.

use moso_proto::JobState::{self, Cancelled, Closed, Defined, Failed, Finished, Throttled, Waiting};
use moso_proto::v1::{JobView, TaskView};

pub const OF_FAILED: [&str; 2] = ["retry", "delete"];

/// A list can contain jobs in any state.
pub fn of_list() -> Vec<&'static str> {
    [offered(true, |_| true), vec!["delete"]].concat()
}

pub fn of_job(job: &JobView) -> Vec<&'static str> {
    // A running job that is held keeps its state until its attempt ends.
    offered(job.ended_ms == 0, |state| {
        job.state == state.name() || state == Throttled && job.cause() == moso_proto::v1::JobCause::Held
    })
}

pub fn of_task(task: &TaskView) -> Vec<&'static str> {
    let counts = || task.counts.iter().chain(task.steps.iter().flat_map(|step| &step.counts));
    // A task can wait or be stopped while none of its jobs shows that, for example before it has any.
    let of_whole = match task.state.as_str() {
        "failed" | "aborted" | "finished" => Some(Failed),
        "paused" => Some(Throttled),
        "pending" => Some(Waiting),
        _ => (task.parent > 0).then_some(Waiting),
    };
    offered(task.ended_ms == 0, |state| {
        let is_stale = state == Failed && task.steps.iter().any(|step| step.stale > 0);
        is_stale || of_whole == Some(state) || counts().any(|count| count.jobs > 0 && count.state == state.name())
    })
}

/// `has`: whether there are jobs in a state.
fn offered(is_live: bool, has: impl Fn(JobState) -> bool) -> Vec<&'static str> {
    let has_any = |states: &[JobState]| states.iter().any(|state| has(*state));
    let actions = [
        // A retry also ends the delay before a job's next attempt.
        ("retry", has_any(&[Failed, Cancelled, Closed, Defined])),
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
        let task = |state: &str, ended_ms| {
            let counts = vec![StateCount { state: "finished".into(), jobs: 2 }];
            of_task(&TaskView { state: state.into(), ended_ms, counts, ..TaskView::default() })
        };
        assert!(!task("done", 1).contains(&"retry") && task("aborted", 1).contains(&"retry"));
        let releases = |state| ["release", "start"].map(|action| task(state, 0).contains(&action));
        assert_eq!(["running", "paused", "pending"].map(releases), [[false, false], [true, false], [false, true]]);
    }
}
