//! Deletes ended jobs. That involves other shards, which have their downstream tasks and their stored outputs.

pub mod days;
pub mod expiry;
pub mod quota;

use super::router::Router;
use crate::local_shards::calls::{Candidate, DeleteTasks, FindNeeded, RetryCall};
use futures::future::try_join_all;
use moso_proto::ShardId;
use moso_queue::Fault;
use moso_queue::leader::control::Tally;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::select::Caller;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// For how long the answers of all shards about their upstream tasks are reused.
const NEEDED_LIFE: Duration = Duration::from_secs(1);
/// How long one request waits for the history in all, and how often it checks.
const HISTORY_WAIT: Duration = Duration::from_secs(60);
const HISTORY_PAUSE: Duration = Duration::from_millis(200);

/// The IDs of the tasks on which live tasks depend. It fails if any shard has no leader.
pub async fn needed(router: &Router) -> Result<BTreeSet<u64>, Fault> {
    let all = try_join_all(router.node_state.shards.iter().map(|slot| router.query(slot.shard, &FindNeeded {})));
    Ok(all.await?.into_iter().flatten().collect())
}

pub struct Deleter<'a> {
    router: &'a Router,
    caller: Caller,
    /// The IDs of the tasks on which live tasks depend, and when they were read.
    needed: Option<(BTreeSet<u64>, Instant)>,
    waited: Duration,
}

impl<'a> Deleter<'a> {
    pub fn new(router: &'a Router, who: Principal) -> Self {
        Deleter { router, caller: Caller(who), needed: None, waited: Duration::ZERO }
    }

    /// Deletes the jobs of these tasks that `call` selects.
    pub async fn delete(
        &mut self,
        shard: u16,
        tasks: Vec<Candidate>,
        call: &RetryCall,
        tally: &mut Tally,
    ) -> Result<(), Fault> {
        let workflows = self.run(shard, tasks, call, false, tally).await?;
        self.run(shard, workflows, call, true, tally).await.map(drop)
    }

    /// Returns the workflows that it has left alone.
    async fn run(
        &mut self,
        shard: u16,
        tasks: Vec<Candidate>,
        call: &RetryCall,
        with_workflows: bool,
        tally: &mut Tally,
    ) -> Result<Vec<Candidate>, Fault> {
        let (call, caller, needed) = (call.clone(), self.caller.clone(), BTreeSet::new());
        let mut request = DeleteTasks { tasks, from: None, call, caller, needed, with_workflows, awaits_history: true };
        let mut workflows = Vec::new();
        while !request.tasks.is_empty() {
            request.needed = self.needed_among(ShardId(shard), &request).await?;
            request.awaits_history = self.waited < HISTORY_WAIT;
            let (reply, interrupted) = self.router.write_tracked(shard, &request).await?;
            tally.interrupted |= interrupted && !request.call.dry_run;
            if reply.done == 0 && reply.from.is_none() {
                tokio::time::sleep(HISTORY_PAUSE).await;
                self.waited += HISTORY_PAUSE;
                continue;
            }
            request.tasks.drain(..reply.done);
            request.from = reply.from;
            workflows.extend(reply.workflows);
            tally.add(reply.tally);
            self.router.delete_values(reply.values).await;
        }
        Ok(workflows)
    }

    async fn needed_among(&mut self, shard: ShardId, request: &DeleteTasks) -> Result<BTreeSet<u64>, Fault> {
        let router = self.router;
        if self.needed.as_ref().is_none_or(|(_, at)| at.elapsed() >= NEEDED_LIFE) {
            self.needed = Some((needed(router).await?, Instant::now()));
        }
        let tasks: Vec<u64> = request.tasks.iter().map(|candidate| candidate.task).collect();
        let mut parents = BTreeSet::new();
        if request.with_workflows {
            let ids = tasks.iter().map(|&task| shard.id(task)).collect();
            parents.extend(router.followers(ids).await?.into_iter().map(|(parent, _)| parent));
        }
        let is_needed =
            |id: u64| parents.contains(&id) || self.needed.as_ref().is_some_and(|(all, _)| all.contains(&id));
        Ok(tasks.into_iter().filter(|&task| is_needed(shard.id(task))).collect())
    }
}
