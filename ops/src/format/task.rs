//! The numbers of a task's jobs.

use moso_proto::JobState;
use moso_proto::v1::TaskView;

/// Number of the task's jobs in the wanted states.
pub fn count(task: &TaskView, wanted: impl Fn(JobState) -> bool) -> u32 {
    let counted = task.counts.iter().filter(|count| {
        let state = count.state.parse::<JobState>();
        state.is_ok_and(&wanted)
    });
    counted.map(|count| count.jobs).sum()
}

/// The number of jobs in each state, such as `3 running, 5 finished`.
pub fn counts(task: &TaskView) -> String {
    let counts = task.counts.iter().filter(|count| count.jobs > 0);
    let counts = counts.map(|count| format!("{} {}", count.jobs, count.state));
    counts.collect::<Vec<_>>().join(", ")
}
