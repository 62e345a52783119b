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

/// What a list by these conditions leaves out. `None`: nothing.
pub fn left_out(selector: &Selector) -> Option<&'static str> {
    if !selector.tasks.is_empty() || !selector.jobs.is_empty() {
        return None;
    }
    let states: Vec<JobState> = selector.states.iter().filter_map(|name| name.parse().ok()).collect();
    let wants = |is: fn(JobState) -> bool| states.is_empty() || states.iter().copied().any(is);
    let unstarted = wants(|state| matches!(state, JobState::Cancelled | JobState::Closed));
    let retried = wants(JobState::is_final) && wants(|state| !state.is_final());
    match (unstarted, retried) {
        (true, true) => Some(
            "filter by task to include jobs that ended without ever starting, or that are retried during the listing",
        ),
        (true, false) => Some("array jobs that ended without ever starting are listed only when you filter by task"),
        (false, true) => Some("filter by task to include jobs that are retried during the listing"),
        (false, false) => None,
    }
}

/// The state of tasks with this name, in any letter case.
pub fn of_tasks(word: &str) -> Result<TaskState, String> {
    let all = TaskState::LIVE.into_iter().chain(ENDED_TASKS);
    all.clone().find(|state| state.name().eq_ignore_ascii_case(word.trim())).ok_or_else(|| {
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
            let note = left_out(&Selector { states, ..Selector::default() }).unwrap_or_default();
            (note.contains("without ever starting"), note.contains("retried"))
        };
        assert_eq!(note(&[]), (true, true));
        assert_eq!(note(&["cancelled"]), (true, false));
        assert_eq!(note(&["running", "failed"]), (false, true));
        assert_eq!(note(&["failed"]), (false, false));
        assert_eq!(left_out(&Selector { tasks: vec![1], ..Selector::default() }), None);
    }

    #[test]
    fn the_words_of_tables_are_states() {
        assert!(JobState::ALL.into_iter().all(|state| of_jobs(state.name()) == Ok(vec![state])));
        assert_eq!((of_jobs("READY"), of_jobs("leased").unwrap().len()), (Ok(vec![JobState::Activated]), 3));
        assert!(to_select(&[JobState::Pending]).is_err() && to_select(&[JobState::Pending, JobState::Running]).is_ok());
        assert_eq!(of_tasks("Done"), Ok(TaskState::Done));
        assert!(
            of_jobs("aborted").unwrap_err().contains("cancelled")
                && of_tasks("closed").unwrap_err().contains("aborted")
        );
    }
}
