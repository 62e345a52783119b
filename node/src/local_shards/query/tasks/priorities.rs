//! Finds the shares and priorities that the jobs of a task really have. An operator may have given a step or single jobs
//! others than those of the task.

use crate::local_shards::calls::{GetPriorities, Priorities, StepPriorities};
use crate::local_shards::query::peeked::{Wanted, live_or_stored};
use crate::local_shards::query::{ShardCall, ShardQuery};
use moso_proto::Code;
use moso_queue::{Fault, Machine};

/// The priority of a step or plain task, and that together with those of its live `jobs`.
fn of_step(share: u32, own: i32, mut jobs: Priorities) -> StepPriorities {
    jobs.add(share, own);
    StepPriorities { own, jobs }
}

impl ShardCall for GetPriorities {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<StepPriorities, Fault> {
        let step = self.step;
        let live = move |machine: &Machine| {
            let record = machine.task(step)?;
            let share = machine.classes().get(record.class).key.share;
            Some(of_step(share, record.priority, Priorities::of_live_jobs(machine, step)))
        };
        live_or_stored(local, shard, live, Wanted::task_up_to(step), move |peeked| {
            let ended = peeked.ended_task_up_to(step)?;
            let part = ended.as_ref().and_then(|ended| ended.parts().find(|(part, _)| part.seq == step));
            let (record, key) =
                part.ok_or_else(|| Fault::new(Code::NotFound, "the task has expired from the archive"))?;
            Ok(of_step(key.share, record.priority, Priorities::default()))
        })
        .await
    }
}
