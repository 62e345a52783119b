//! Picks jobs from one shard with the node's own rules. Scheduling across shards is simulated in `node/queue/tests`.

use crate::objects::POOL;
use moso_queue::dispatch::Place;
use moso_queue::dispatch::choice::{Dice, Ledger, Search};
use moso_queue::dispatch::facts::Facts;
use moso_queue::dispatch::hints::QueueHint;
use moso_queue::dispatch::pick::{LeaseFilter, Preferences};
use moso_queue::dispatch::preference::Better;
use moso_queue::dispatch::query::LeaseQuery;
use moso_queue::dispatch::ready::Popped;
use moso_queue::dispatch::share::ShareOrder;
use moso_queue::meta::example::view;
use moso_queue::{ClassKey, ReadyIndex};
use std::sync::LazyLock;

/// Clusters in which no lease and every lease goes by age. The second share has no target, so it always comes last.
static FACTS: LazyLock<[Facts; 2]> = LazyLock::new(|| {
    [r#"{"value":0}"#, r#"{"value":100}"#].map(|percent| {
        let queues = ["A", "B", "*"].map(|name| ("queue", name, "{}"));
        let shares = [("share", "Undefined", r#"{"target":1}"#), ("share", "Last", r#"{"target":0}"#)];
        let meta = view(1, &[&queues[..], &shares, &[("setting", "sloppy_dispatch_percent", percent)]].concat());
        assert_eq!((meta.sources(1, 0), meta.share("Last").map(|share| share.id)), (vec![1, POOL], Some(2)));
        Facts { order: ShareOrder::at(&meta, &Default::default()).into(), meta: meta.into(), ..Facts::default() }
    })
});

struct Indifferent;

impl Preferences for Indifferent {
    fn better_place(&self, _: &ClassKey, _: &Place) -> Option<Better> {
        None
    }

    fn is_suspect(&self, _: &Place) -> bool {
        false
    }
}

pub(super) fn pick(index: &ReadyIndex, query: &LeaseQuery, by_age: bool, wall_ms: u64, seed: u64) -> Vec<Popped> {
    let facts = Facts { wall_ms, ..FACTS[usize::from(by_age)].clone() };
    let mut search = Search::new(query.clone().into(), None, facts.clone().into(), Dice(seed));
    for queue in [query.queue, POOL] {
        search.add(0, true, &QueueHint::new(queue, index, &facts));
    }
    let Some(mut parts) = search.next(&mut Ledger::default()) else { return Vec::new() };
    let filter = LeaseFilter::new(parts.remove(0).into_query(query), &facts.meta, wall_ms);
    filter.expect("the queue is open").0.pick(index, &facts, &Indifferent).0
}
