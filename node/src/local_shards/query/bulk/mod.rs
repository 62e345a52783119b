//! Finds, retries and deletes the ended jobs of many tasks.

mod candidates;
mod delete;
mod retry;

use super::archive::ALL_DAYS;
use super::{ShardCall, ShardQuery, damaged, peek};
use crate::local_shards::calls::{Candidate, GetTime};
use moso_base::error::Error;
use moso_queue::Fault;
use moso_queue::records::ended::EndedTask;
use moso_store::keys::EndedKind;
use moso_store::state::StateStore;
use std::time::Duration;

/// A call takes no more tasks after this long, so that it ends well within the timeout between nodes.
const STEP_TIME: Duration = Duration::from_secs(1);

impl Candidate {
    fn read(self, store: &StateStore) -> Result<Option<EndedTask>, Fault> {
        let found = store.ended(EndedKind::Task, self.task, self.day.map_or(ALL_DAYS, |day| day..=day));
        found
            .map_err(Error::into_fault)?
            .map(|(_, record)| EndedTask::decode(self.task, record).map_err(damaged))
            .transpose()
    }
}

impl ShardCall for GetTime {
    async fn run(self, asked: ShardQuery<'_>) -> Result<u64, Fault> {
        peek(asked.local, asked.shard, |s| s.machine.now_ms()).await
    }
}
