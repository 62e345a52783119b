//! Counts a shard's live jobs by what decides where they can run, and by the timeouts that would end them.

use crate::local_shards::calls::{
    Classes, CountClasses, CountClassesIn, CountLate, EncodedClass, LateJobs, QueuesInUse,
};
use crate::local_shards::query::{ShardCall, ShardQuery, peek};
use crate::shared_state::request::ConfirmedState;
use moso_proto::JobState;
use moso_queue::dispatch::caps::Capped;
use moso_queue::leader::select::STEP_JOBS;
use moso_queue::meta::MetaView;
use moso_queue::{ClassKey, Fault};
use moso_shard::jobs::timeouts::TimeoutTable;
use std::collections::{BTreeMap, BTreeSet};

fn count(state: &ConfirmedState<'_>, meta: &MetaView, queues: Option<&BTreeSet<u32>>, owner: &str) -> Classes {
    let mut all: BTreeMap<ClassKey, BTreeMap<JobState, u32>> = BTreeMap::new();
    let (machine, startable) = (state.machine, state.volatile.startable());
    for (id, class) in
        machine.classes().iter().filter(|(_, class)| queues.is_none_or(|all| all.contains(&class.key.queue)))
    {
        let is_wanted = !owner.is_empty() && *class.key.owner == *owner;
        let key = match !is_wanted && Capped::of(0, &class.key, meta).is_empty() {
            true => ClassKey { owner: "".into(), group: "".into(), ..(*class.key).clone() },
            false => (*class.key).clone(),
        };
        let sums = all.entry(key).or_default();
        startable.states(id, class).for_each(|(state, jobs)| *sums.entry(state).or_default() += jobs);
    }
    all.into_iter().map(|(key, states)| (EncodedClass(key), states.into_iter().collect())).collect()
}

impl ShardCall for CountClasses {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Classes, Fault> {
        peek(asked.local, asked.shard, move |s| count(&s, &asked.meta, None, "")).await
    }
}

impl ShardCall for CountClassesIn {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Classes, Fault> {
        peek(asked.local, asked.shard, move |s| count(&s, &asked.meta, Some(&self.queues), &self.owner)).await
    }
}

impl ShardCall for CountLate {
    async fn run(self, asked: ShardQuery<'_>) -> Result<LateJobs, Fault> {
        let table = TimeoutTable::new(&self.table, |name| asked.meta.queue(name).map(|queue| queue.id));
        let now_ms = asked.local.node_state.clock.wall_ms();
        let (counts, next) =
            peek(asked.local, asked.shard, move |s| table.count_late(s.machine, (self.from, STEP_JOBS), now_ms))
                .await?;
        Ok(LateJobs { counts, next })
    }
}

impl ShardCall for QueuesInUse {
    async fn run(self, asked: ShardQuery<'_>) -> Result<BTreeSet<u32>, Fault> {
        let node_state = asked.local.node_state.clone();
        let kept_ms = node_state.clock.wall_ms().saturating_sub(self.since_ms);
        peek(asked.local, asked.shard, move |s| {
            s.machine.queues_in_use(self.since_ms.min(node_state.kept_since_ms(s.machine, kept_ms)))
        })
        .await
    }
}
