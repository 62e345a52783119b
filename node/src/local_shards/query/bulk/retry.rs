//! Reads the tasks for a batch of retries, and proposes its command.

use super::STEP_TIME;
use crate::local_shards::calls::{Retried, RetryTasks};
use crate::local_shards::query::{ShardCall, ShardQuery, homes, on_disk, window};
use moso_proto::{Code, ShardId};
use moso_queue::leader::control::batch::RetryBatch;
use moso_queue::{Fault, Reply};
use std::time::Instant;

impl ShardCall for RetryTasks {
    async fn run(self, ShardQuery { local, shard, meta }: ShardQuery<'_>) -> Result<Retried, Fault> {
        let _turn = window::turn(local, shard).await;
        let live = window::round(local, shard).await?;
        let plan = move || {
            let mut batch = RetryBatch::new(ShardId(shard), self.caller.0, meta, self.call);
            let (mut reply, began) = (Retried::default(), Instant::now());
            for candidate in self.tasks {
                let mut is_taken = false;
                if let Some(task) = candidate.read(&live.store)?.filter(RetryBatch::may_take) {
                    let is_postponed = self.postponed.contains(&(task.key.owner.clone(), task.key.group.clone()));
                    let (task, window) = live.decode(live.window(task, false, (candidate.task, 0), |_| true)?)?;
                    is_taken = is_postponed || batch.add(task, window, &live)?;
                }
                reply.others.extend((!is_taken).then_some(candidate.task));
                reply.done += 1;
                if batch.is_full() || began.elapsed() >= STEP_TIME {
                    break;
                }
            }
            Ok((batch, reply))
        };
        let (mut batch, reply) = on_disk(plan).await?;
        if !self.is_charged && !batch.charges.is_empty() {
            return Ok(Retried { charges: batch.charges, ..reply });
        }
        let (round, keys) = batch.keys();
        batch.skip_taken(&homes::claim_keys(local, shard, round, keys).await?);
        let Some(command) = batch.take_command() else { return Ok(Retried { tally: batch.finish(&[]), ..reply }) };
        local.admit_work(shard)?;
        metrics::counter!("moso_retry_commands_total").increment(1);
        match local.command(shard, command.to_bytes().into()).await? {
            Reply::Results(verdicts) => Ok(Retried { tally: batch.finish(&verdicts), ..reply }),
            other => Err(Fault::new(Code::Internal, format!("unexpected response to a retry: {other:?}"))),
        }
    }
}
