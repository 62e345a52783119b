//! Counts a shard's live jobs by queue, share and owner. The counts of its classes are enough for that.

use crate::node_state::request::ConfirmedState;
use crate::shards::calls::{By, CountLive, Counts, Group};
use crate::shards::query::{ShardCall, ShardQuery, peek};
use moso_queue::Fault;
use moso_queue::dispatch::usage;
use moso_queue::leader::select::Filter;
use std::collections::BTreeMap;
use std::sync::Arc;

fn count(state: &ConfirmedState<'_>, filter: &Filter, by: By) -> Vec<(Group, Counts)> {
    let nobody: Arc<str> = "".into();
    let mut groups: BTreeMap<Group, Counts> = BTreeMap::new();
    let startable = state.volatile.startable();
    for (id, class) in state.machine.classes().iter().filter(|(_, class)| filter.class(&class.key, 0)) {
        let live: u64 = class.counts.iter().map(|&jobs| u64::from(jobs)).sum();
        if live == 0 {
            continue;
        }
        let key = &class.key;
        let owner = if by.owner { &key.owner } else { &nobody };
        let group = (if by.queue { key.queue } else { 0 }, if by.share { key.share } else { 0 }, owner.clone());
        let (ready, running) = (startable.of(id, class), class.leased());
        let [cores, gpus] = [key.cores, usage::gpus(key)].map(|each| running * u64::from(each));
        *groups.entry(group).or_default() += Counts { waiting: live - ready - running, ready, running, cores, gpus };
    }
    groups.into_iter().collect()
}

impl ShardCall for CountLive {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Vec<(Group, Counts)>, Fault> {
        peek(asked.local, asked.shard, move |s| count(&s, &self.filter, self.by)).await
    }
}
