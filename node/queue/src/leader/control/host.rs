//! What a request needs from the node that serves it.

use super::{Ownership, TaskSummary};
use crate::Fault;
use crate::leader::retry::{Amendment, RetryCall, RetryReply, StepPriorities};
use crate::leader::rights::Principal;
use crate::meta::MetaView;
use moso_proto::ShardId;
use std::sync::Arc;

#[expect(async_fn_in_trait, reason = "callers know the implementation, and the simulator's futures are not `Send`")]
pub trait Host {
    fn meta(&self) -> Arc<MetaView>;

    /// Unix time in ms.
    fn now_ms(&self) -> u64;

    /// Counts new live jobs towards the caller's rate and the limits of their owner and group.
    fn charge(&self, who: &Principal, ownership: &Ownership, jobs: u32) -> Result<(), Fault>;

    /// Counts live jobs towards the limit of the group to which they move.
    fn charge_group(&self, group: &str, jobs: u64) -> Result<(), Fault>;

    /// Refuses more jobs for a shard that is full.
    fn check_capacity(&self, shard: ShardId) -> Result<(), Fault>;

    fn count_rejection(&self, who: &Principal, reason: &'static str);

    /// The cluster's objects, once they include this queue and share if those exist. Either name may be empty.
    async fn meta_with(&self, queue: &str, share: &str) -> Result<Arc<MetaView>, Fault>;

    async fn summary(&self, task: u64) -> Result<TaskSummary, Fault>;

    /// Refuses to retry a workflow if its jobs would overwrite files that another task has written in a catalogue.
    async fn check_output_names(&self, _task: u64) -> Result<(), Fault> {
        Ok(())
    }

    async fn priorities(&self, shard: ShardId, step: u64) -> Result<StepPriorities, Fault>;

    /// Keeps uploaded files for a task of this shard, and returns their names. With an `owner`, they must be that user's.
    async fn keep_files(&self, names: Vec<String>, shard: ShardId, owner: Option<&str>)
    -> Result<Vec<Box<str>>, Fault>;

    /// Has a shard's leader [plan](crate::ArchivedTask::plan) and commit a rerun. Also returns whether an earlier
    /// attempt of this call may have taken effect.
    async fn send_retry(
        &self,
        shard: ShardId,
        call: RetryCall,
        amendment: Option<Amendment>,
    ) -> Result<(RetryReply, bool), Fault>;

    /// Lets the tasks that read this workflow's outputs continue. The shards' leaders make up for a failure.
    async fn resume_downstream(&self, task: u64);
}
