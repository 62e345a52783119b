//! The words for states that filters accept: PanDA's names, and those that tables show for their columns.

use moso_proto::v1::Selector;
use moso_proto::{JobState, TaskState};

const ENDED_TASKS: [TaskState; 4] = [TaskState::Done, TaskState::Finished, TaskState::Failed, TaskState::Aborted];

/// The states of jobs that a word stands for, in any letter case.
pub fn of_jobs(word: &str) -> Result<Vec<JobState>, String> {
    Ok(match word.trim().to_lowercase().as_str() {
        "ready" => vec![JobState::Activated],
        "held" => vec![JobState::Throttled],
        "leased" => JobState::ALL.into_iter().filter(|state| state.is_leased()).collect(),
        "done" => vec![JobState::Finished],
        "killed" | "canceled" => vec![JobState::Cancelled],
        name => vec![name.parse().map_err(|_| {
            format!(
                "unknown job state {word:?}: use defined, waiting, held (throttled), ready (activated), leased (sent, \
                 starting, running), finished, failed, cancelled or closed"
            )
        })?],
    })
}

/// Like [`of_jobs`], where only one state is possible.
pub fn of_job(word: &str) -> Result<JobState, String> {
    match of_jobs(word)?[..] {
        [state] => Ok(state),
        _ => Err(format!("{word:?} stands for several states: use sent, starting or running")),
    }
}

/// The names of these states for a selector. Refuses them if no job ever has one.
pub fn to_select(states: &[JobState]) -> Result<Vec<String>, String> {
    use JobState::{Assigned, Holding, Merging, Pending, Transferring};
    match states.first() {
        Some(first)
            if states.iter().all(|state| [Pending, Assigned, Holding, Transferring, Merging].contains(state)) =>
        {
            Err(format!("moso does not use the job state {first}: queued jobs are defined, waiting, held or ready"))
        }
        _ => Ok(states.iter().map(JobState::to_string).collect()),
    }
}

/// The note for a list that lacks such jobs.
pub const UNSTARTED: &str = "array jobs that ended without ever starting are listed only when you filter by task";

/// Whether a job can end in this state without ever starting.
pub fn may_be_unstarted(state: &str) -> bool {
    [JobState::Cancelled, JobState::Closed].iter().any(|ended| ended.name() == state)
}

/// The note for a list that explicitly asks for states in which it may lack jobs.
pub fn left_out(selector: &Selector) -> Option<&'static str> {
    let names_ids = !selector.tasks.is_empty() || !selector.jobs.is_empty();
    (!names_ids && selector.states.iter().any(|state| may_be_unstarted(state))).then_some(UNSTARTED)
}

/// The state of tasks with this name, in any letter case.
pub fn of_tasks(word: &str) -> Result<TaskState, String> {
    let all = TaskState::LIVE.into_iter().chain(ENDED_TASKS);
    let name = match of_jobs(word).as_deref() {
        Ok([JobState::Activated]) => "ready",
        Ok([JobState::Cancelled]) => "aborted",
        _ => word.trim(),
    };
    all.clone().find(|state| state.name().eq_ignore_ascii_case(name)).ok_or_else(|| {
        format!("unknown task state {word:?}: use {}", all.map(TaskState::name).collect::<Vec<_>>().join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_says_which_jobs_it_may_leave_out() {
        let note = |states: &[&str]| {
            let states = states.iter().map(|&state| state.to_owned()).collect();
            left_out(&Selector { states, ..Selector::default() })
        };
        assert_eq!(note(&[]), None);
        assert_eq!(note(&["cancelled"]), Some(UNSTARTED));
        assert_eq!(note(&["running", "failed"]), None);
        assert_eq!(left_out(&Selector { tasks: vec![1], ..Selector::default() }), None);
    }

    #[test]
    fn the_words_of_tables_are_states() {
        assert!(JobState::ALL.into_iter().all(|state| of_jobs(state.name()) == Ok(vec![state])));
        assert_eq!((of_jobs("READY"), of_jobs("leased").unwrap().len()), (Ok(vec![JobState::Activated]), 3));
        assert!(to_select(&[JobState::Pending]).is_err() && to_select(&[JobState::Pending, JobState::Running]).is_ok());
        assert_eq!(of_tasks("Done"), Ok(TaskState::Done));
        assert_eq!((of_tasks("activated"), of_tasks("killed")), (Ok(TaskState::Ready), Ok(TaskState::Aborted)));
        assert_eq!(
            (of_job("Held"), "Finished".parse().ok()),
            (Ok(JobState::Throttled), Some(moso_data::FileState::Done))
        );
        assert!(
            of_jobs("aborted").unwrap_err().contains("cancelled")
                && of_tasks("closed").unwrap_err().contains("aborted")
        );
    }
}
