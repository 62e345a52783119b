//! Connects the rules for retries and amendments to this node.

use super::JobsApi;
use crate::local_shards::calls::{AmendTask, Amendment, GetPriorities, RetryCall, RetryReply, StepPriorities};
use moso_proto::ShardId;
use moso_proto::object::kind;
use moso_queue::Fault;
use moso_queue::leader::control::{Host, Ownership, TaskSummary};
use moso_queue::leader::rights::Principal;
use moso_queue::meta::MetaView;
use std::sync::{Arc, Weak};

impl Host for JobsApi {
    fn meta(&self) -> Arc<MetaView> {
        self.router.node_state.meta.load_full()
    }

    fn now_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    fn charge(&self, who: &Principal, ownership: &Ownership, jobs: u32) -> Result<(), Fault> {
        JobsApi::charge(self, who, &self.meta(), (&ownership.owner, &ownership.group), jobs)
    }

    fn charge_group(&self, group: &str, jobs: u64) -> Result<(), Fault> {
        let meta = self.meta();
        meta.group_name(group).filter(|_| jobs > 0).map_or(Ok(()), |group| self.check_live(&meta, &group, jobs))
    }

    fn check_capacity(&self, shard: ShardId) -> Result<(), Fault> {
        self.check_shard_capacity(shard, &self.meta())
    }

    fn count_rejection(&self, who: &Principal, reason: &'static str) {
        self.guard.rejections().count(reason, &who.user);
    }

    async fn meta_with(&self, queue: &str, share: &str) -> Result<Arc<MetaView>, Fault> {
        let mut named = vec![(kind::QUEUE, queue), (kind::SHARE, share)];
        named.retain(|(_, name)| !name.is_empty());
        self.router.make_pool(queue).await?;
        self.router.meta_with(&named).await
    }

    async fn summary(&self, task: u64) -> Result<TaskSummary, Fault> {
        Ok((&self.task(task).await?).into())
    }

    async fn check_output_names(&self, task: u64) -> Result<(), Fault> {
        match self.panda.get().and_then(Weak::upgrade) {
            Some(panda) => Box::pin(panda.check_retry(task)).await,
            None => Ok(()),
        }
    }

    async fn priorities(&self, shard: ShardId, step: u64) -> Result<StepPriorities, Fault> {
        self.router.query(shard.0, &GetPriorities { step }).await
    }

    async fn keep_files(
        &self,
        names: Vec<String>,
        shard: ShardId,
        owner: Option<&str>,
    ) -> Result<Vec<Box<str>>, Fault> {
        JobsApi::keep_files(self, names, shard, owner).await
    }

    async fn send_retry(
        &self,
        shard: ShardId,
        call: RetryCall,
        amendment: Option<Amendment>,
    ) -> Result<(RetryReply, bool), Fault> {
        match amendment {
            Some(amendment) => self.router.write_tracked(shard.0, &AmendTask { retry: call, amendment }).await,
            None => self.router.write_tracked(shard.0, &call).await,
        }
    }

    async fn resume_downstream(&self, task: u64) {
        self.resume_followers(task).await;
    }
}
