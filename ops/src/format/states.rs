//! Reads the words for states that filters accept. [`moso_proto::stage`] defines them.

use moso_proto::v1::Selector;
use moso_proto::{JobState, StateSet, TaskState};

/// The states that the jobs which a word selects can have.
pub fn of_jobs(word: &str) -> Result<Vec<JobState>, String> {
    Ok(word.parse::<StateSet>().map_err(|error| error.to_string())?.states().collect())
}

/// The one state that has this name or alias.
pub fn of_job(word: &str) -> Result<JobState, String> {
    if let Ok(state) = word.trim().to_lowercase().parse() {
        return Ok(state);
    }
    match of_jobs(word)?[..] {
        [state] if state != JobState::Defined => Ok(state),
        _ => {
            Err(format!("{word:?} is not a single state: use defined, waiting, held, ready, sent, starting or running"))
        }
    }
}

/// The same states in the words that counts have for them. Refuses them if no job ever has one.
pub fn to_select(words: &[impl AsRef<str>]) -> Result<Vec<String>, String> {
    let selected = StateSet::parse(words).map_err(|error| error.to_string())?;
    match selected.states().next() {
        Some(first) if !selected.states().any(JobState::is_used) => Err(format!(
            "moso does not use the job state {first}: queued jobs are scheduled, retrying, waiting, held or ready"
        )),
        _ => Ok(selected.words().into_iter().map(str::to_owned).collect()),
    }
}

/// Checks one word of a command line.
pub fn word(word: &str) -> Result<String, String> {
    of_jobs(word).map(|_| word.to_owned())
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
    word.parse::<TaskState>().map_err(|error| error.to_string())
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
        assert!(JobState::ALL.into_iter().all(|state| of_job(state.name()) == Ok(state)));
        assert!(["leased", "retrying", "deferred"].into_iter().all(|word| of_job(word).is_err()));
        assert_eq!((of_jobs("READY"), of_jobs("leased").unwrap().len()), (Ok(vec![JobState::Activated]), 3));
        assert!(to_select(&["pending"]).is_err() && to_select(&["pending", "running"]).is_ok());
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
