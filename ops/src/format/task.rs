//! The numbers of a task's jobs.

use moso_proto::JobState;
use moso_proto::v1::{StateCount, StepView, TaskView};

/// Number of the task's jobs in the wanted states.
pub fn count(task: &TaskView, wanted: impl Fn(JobState) -> bool) -> u32 {
    let counted = task.counts.iter().filter(|count| {
        let state = count.state.parse::<JobState>();
        state.is_ok_and(&wanted)
    });
    counted.map(|count| count.jobs).sum()
}

/// Like [`count`], for the jobs of all steps. These are the jobs that selecting the task finds.
pub fn count_all(task: &TaskView, wanted: impl Fn(JobState) -> bool) -> u32 {
    let own = task.counts.iter().filter(|_| task.steps.is_empty());
    let all = own.chain(task.steps.iter().flat_map(|step| &step.counts));
    all.filter(|count| count.state.parse().is_ok_and(&wanted)).map(|count| count.jobs).sum()
}

/// The number of jobs in each state of all steps, in the order of the states.
pub fn totals(task: &TaskView) -> Vec<StateCount> {
    let total =
        |wanted: JobState| StateCount { state: wanted.name().into(), jobs: count_all(task, |state| state == wanted) };
    JobState::ALL.into_iter().map(total).filter(|count| count.jobs > 0).collect()
}

/// The number of jobs in each state, such as `3 running, 5 finished`.
pub fn counts(task: &TaskView) -> String {
    listed(&task.counts)
}

/// Likewise for a step.
pub fn step_counts(step: &StepView) -> String {
    listed(&step.counts)
}

/// The counts of each step that has jobs, such as `build: 1 finished; work: 3 running`.
pub fn progress(task: &TaskView) -> String {
    if task.steps.len() < 2 {
        return counts(task);
    }
    let steps = task.steps.iter().filter(|step| step.jobs > 0);
    steps.map(|step| format!("{}: {}", step.step, step_counts(step))).collect::<Vec<_>>().join("; ")
}

/// Whether a job of any step has failed.
pub fn has_failed_job(task: &TaskView) -> bool {
    let mut counts = task.counts.iter().chain(task.steps.iter().flat_map(|step| &step.counts));
    counts.any(|count| count.jobs > 0 && count.state == JobState::Failed.name())
}

/// The ids of the work jobs, such as `10 to 24`. Empty: there are none yet.
pub fn job_ids(task: &TaskView) -> String {
    let range = |more| format!("{} to {}", task.first_job_id, task.first_job_id + u64::from(more));
    task.jobs.checked_sub(1).map(range).unwrap_or_default()
}

/// Why a task has not got all its inputs. `None`: it neither follows another nor watches for files, or has ended.
pub fn awaited_outputs(task: &TaskView) -> Option<String> {
    let coming = || format!("jobs are created as task {} writes outputs", task.parent);
    let why = Some(task.verdict.clone()).filter(|verdict| !verdict.is_empty()).unwrap_or_else(coming);
    ((task.parent > 0 || task.watch_every_s > 0) && task.ended_ms == 0).then_some(why)
}

fn listed(counts: &[StateCount]) -> String {
    let counts = counts.iter().filter(|count| count.jobs > 0);
    let counts = counts.map(|count| format!("{} {}", count.jobs, count.state));
    counts.collect::<Vec<_>>().join(", ")
}
