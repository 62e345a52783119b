//! Lists of a task's jobs that miss none, even if jobs are retried meanwhile.
//!
//! An ordinary list has the live jobs followed by the ended ones, so a job that is retried in between is in neither part.
//! The second part of a complete list has all jobs instead. Once the client has dropped the repeats, the order is the same.

use crate::local_shards::calls::From;
use moso_proto::JobState;
use moso_queue::leader::select::Filter;

/// If `from` is in the first of a shard's two parts, returns the filter for that part.
pub(super) fn live_part(filter: &Filter, from: From) -> Option<Filter> {
    let names_tasks = filter.by_id && filter.jobs.is_empty();
    if !names_tasks || !filter.wants_ended() || !matches!(from, From::Start | From::Live(_)) {
        return None;
    }
    let states = JobState::ALL.into_iter().filter(|state| !state.is_final() && filter.state(*state)).collect();
    Some(Filter { states, ..filter.clone() }).filter(|live| !live.states.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use JobState::{Failed, Running};

    #[test]
    fn only_lists_of_both_live_and_ended_jobs_have_two_parts() {
        let live = |states: &[JobState], from| {
            let filter = Filter { by_id: true, tasks: vec![1], states: states.to_vec(), ..Filter::default() };
            live_part(&filter, from).map(|live| live.states)
        };
        assert_eq!(live(&[Running, Failed], From::Live(7)), Some(vec![Running]));
        assert_eq!(live(&[Running, Failed], From::InTask(0, 0)), None);
        assert_eq!(live(&[Running], From::Start), None);
        assert_eq!(live(&[Failed], From::Start), None);
        assert!(live_part(&Filter::default(), From::Start).is_none());
    }
}
