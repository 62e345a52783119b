//! The words for states that filters accept: PanDA's names, and those that tables show for their columns.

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
                "jobs have no state {word:?}: use defined, waiting, held (throttled), ready (activated), leased (sent, \
                 starting, running), finished, failed, cancelled or closed"
            )
        })?],
    })
}

/// The state of tasks with this name, in any letter case.
pub fn of_tasks(word: &str) -> Result<TaskState, String> {
    let all = TaskState::LIVE.into_iter().chain(ENDED_TASKS);
    all.clone().find(|state| state.name().eq_ignore_ascii_case(word.trim())).ok_or_else(|| {
        format!("tasks have no state {word:?}: use {}", all.map(TaskState::name).collect::<Vec<_>>().join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_of_tables_are_states() {
        assert!(JobState::ALL.into_iter().all(|state| of_jobs(state.name()) == Ok(vec![state])));
        assert_eq!((of_jobs("READY"), of_jobs("leased").unwrap().len()), (Ok(vec![JobState::Activated]), 3));
        assert_eq!(of_tasks("Done"), Ok(TaskState::Done));
        assert!(
            of_jobs("aborted").unwrap_err().contains("cancelled")
                && of_tasks("closed").unwrap_err().contains("aborted")
        );
    }
}
