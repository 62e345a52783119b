//! Reads a shard's schedules.

use super::{ShardCall, ShardQuery, peek};
use crate::local_shards::calls::{GetSchedule, ListSchedules};
use moso_queue::Fault;
use moso_queue::records::schedule::Schedule;

impl ShardCall for GetSchedule {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Option<Schedule>, Fault> {
        peek(asked.local, asked.shard, move |s| s.machine.schedule(&self.key).cloned()).await
    }
}

impl ShardCall for ListSchedules {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Vec<Schedule>, Fault> {
        peek(asked.local, asked.shard, move |s| {
            let all = s.machine.schedules_from(self.from.clone());
            let wanted = all.take_while(|schedule| !self.one_owner || schedule.key.owner == self.from.owner);
            wanted.take(self.limit).cloned().map(without_template).collect()
        })
        .await
    }
}

fn without_template(mut schedule: Schedule) -> Schedule {
    schedule.definition.template.clear();
    schedule.definition.files.clear();
    schedule
}
