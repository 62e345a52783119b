//! Answers the polls of the shipped [`Follower`] from the newest committed state.

use crate::ensure_that;
use crate::oracle::Oracle;
use crate::violation::Check;
use crate::watch::Watch;
use moso_proto::{ShardId, TaskId};
use moso_queue::leader::duties::{self, Found, LastStep};
use moso_queue::leader::upstream::{Dependencies, Ended, Follower, News, Query, Response, locate};
use moso_queue::records::rows;
use moso_queue::records::workflow::{Outputs, Steps};
use std::convert::Infallible;

/// Runs one round for one shard.
pub fn follow(follower: &mut Follower, dependencies: Dependencies, watch: &Watch) -> Vec<News> {
    let mut news = Vec::new();
    for poll in follower.polls(&[dependencies]) {
        let (oracle, shard) = (watch.oracle(poll.shard), ShardId(poll.shard));
        let response = match &poll.query {
            Query::Ends(tasks) => Response::Ends(Ended {
                rounds: oracle.machine().rounds(),
                tasks: tasks.iter().filter_map(|&task| Some((task, Some(oracle.end_of(task)?)))).collect(),
            }),
            Query::Outputs(seen) => {
                Response::Outputs(seen.iter().map(|&(task, seen)| outputs(watch, shard.id(task), seen)).collect())
            }
        };
        news.extend(follower.receive(poll, response).into_iter().map(|(_, news)| news));
    }
    news
}

pub fn outputs(watch: &Watch, parent: u64, seen: Outputs) -> Option<Found> {
    let oracle = watch.oracle(TaskId(parent).shard().expect("a parent's ID is valid").0);
    let last = oracle.workflow(TaskId(parent).seq()).and_then(|task| task.steps().map(LastStep::from));
    let Ok(now) = duties::outputs(last, seen, |key| Ok::<_, Infallible>(oracle.rows().get(key).cloned()));
    now
}

/// The tasks of a shard that read this parent's outputs.
pub fn downstream(oracle: &Oracle, parent: u64) -> impl Iterator<Item = u64> {
    let keys = rows::by_parent(parent, 0)..rows::by_parent(parent, u64::MAX);
    oracle.rows().range(keys).map(|(key, _)| rows::last_number(key))
}

/// Once everything has ended, a task that has succeeded has read all outputs that its parent has now, unless it was
/// stopped or has closed its own.
pub fn check_caught_up(watch: &Watch) -> Check {
    let tasks = watch.oracles.values().flat_map(|oracle| oracle.ledger.kept().filter_map(|task| oracle.workflow(task)));
    for task in tasks {
        let could_grow = |steps: &Steps<'_>| steps.workflow.stop.is_none() && steps.close.is_none();
        let steps = task.steps().filter(Steps::has_succeeded).filter(could_grow);
        let Some(parent) = steps.and_then(|steps| steps.workflow.parent.as_ref()) else { continue };
        let (shard, seq) = locate(parent.task);
        let now = watch.oracle(shard).workflow(seq).and_then(|parent| Some(parent.steps()?.outputs().jobs));
        let has_all = now.is_none_or(|outputs| outputs == parent.batches.taken);
        ensure_that!("a task reads its parent's later outputs", has_all, "task {}: {now:?}, {parent:?}", task.task.seq);
    }
    Ok(())
}
