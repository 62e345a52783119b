//! Reads the input files and slices of tasks, and what is stored about outputs.

use crate::local_shards::calls::{FindWriters, InputQuery, InputReply, ReadInput};
use crate::local_shards::local::LocalShards;
use crate::local_shards::query::peeked::{Wanted, peek_store};
use crate::local_shards::query::{ShardCall, ShardQuery, damaged, not_found, on_disk, peek, store_of};
use moso_base::error::Error;
use moso_proto::ShardId;
use moso_queue::Fault;
use moso_queue::base::codec::decode_value;
use moso_queue::leader::feeding::{self, FeedState};
use moso_queue::records::rows::{self, PendingOutputs};
use moso_store::state::StateStore;

/// The number of attempts of one shard whose outputs are registered at a time.
const PENDING_MAX: usize = 500;

/// Names a slice or an input file in errors.
const INPUT: &str = "record of a task's input";

impl ShardCall for ReadInput {
    async fn run(self, asked: ShardQuery<'_>) -> Result<InputReply, Fault> {
        let (task, id, mut reply) = (self.task, ShardId(asked.shard).id(self.task), InputReply::default());
        match self.query {
            InputQuery::State => {
                reply.state = asked.workflow(task).await?.and_then(|task| FeedState::of(task.steps()?, task.key.queue));
            }
            InputQuery::Slices(positions) => {
                let keys: Vec<_> = positions.into_iter().map(|at| rows::job_slice(task + 1 + u64::from(at))).collect();
                let slices = peek_store(asked.local, asked.shard, Wanted::rows(keys.clone()), move |peeked| {
                    keys.iter().map(|key| peeked.value(key, INPUT)).collect()
                });
                reply.slices = slices.await?;
            }
            InputQuery::Files(files) => {
                let keys: Vec<_> = files.into_iter().map(|(list, n)| rows::input_file(task, list, n)).collect();
                let files = peek_store(asked.local, asked.shard, Wanted::rows(keys.clone()), move |peeked| {
                    let missing = || not_found("input of task", id);
                    keys.iter().map(|key| peeked.value(key, INPUT)?.ok_or_else(missing)).collect()
                });
                reply.files = files.await?;
            }
        }
        Ok(reply)
    }
}

impl ShardCall for FindWriters {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Vec<u64>, Fault> {
        peek(asked.local, asked.shard, move |s| feeding::writers(s.machine, &self.names, self.jobs)).await
    }
}

/// The stores may lag, which does no harm: registering a file again changes nothing.
pub async fn pending_outputs(local: &LocalShards, shards: Vec<u16>) -> Result<Vec<(u16, Vec<PendingOutputs>)>, Fault> {
    let stores: Vec<_> = shards.into_iter().filter_map(|shard| Some((shard, store_of(local, shard).ok()?))).collect();
    let read = |store: &StateStore| {
        let rows = store
            .first_keyed(rows::pending_outputs(0, 0)..rows::pending_outputs(u64::MAX, 0), PENDING_MAX)
            .map_err(Error::into_fault)?;
        rows.iter().map(|(_, row)| decode_value(row, "record of outputs").map_err(damaged)).collect::<Result<_, _>>()
    };
    on_disk(move || stores.iter().map(|(shard, store)| Ok((*shard, read(store)?))).collect()).await
}
