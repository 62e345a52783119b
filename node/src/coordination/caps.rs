//! Collects unused quota under a cap for a shard that has none left: see [`moso_queue::dispatch::quotas`].

use crate::coordination::router::Router;
use futures::FutureExt;
use moso_proto::object::Subject;
use moso_queue::dispatch::caps::{Capped, QuotaCall};
use parking_lot::Mutex;
use rand::RngExt;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// After a collection that found nothing, the next one for the same cap waits this long.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum attempts when other nodes collect at the same time.
const TRIES: u32 = 4;
/// Maximum pause between attempts, ms.
const APART_MS: u64 = 8;
/// The jobs of a shard without a majority stop counting after this time. With the default lease, their workers have
/// suspended them by then.
const SUSPENDED: Duration = Duration::from_secs(45);

/// The last collections that found too little, by how much they needed: when they ended, and since when their jobs had
/// waited. Locked during a collection.
type Turn = Arc<tokio::sync::Mutex<BTreeMap<u64, (Instant, u64)>>>;

pub struct Collector {
    router: Weak<Router>,
    turns: Mutex<BTreeMap<Capped, Turn>>,
}

impl Collector {
    /// Installs the collector with which this node's shards obtain quota.
    pub fn start(router: &Arc<Router>) {
        let collector = Arc::new(Collector { router: Arc::downgrade(router), turns: Mutex::default() });
        let collect = move |shard, capped| {
            let collector = collector.clone();
            async move { collector.collect(shard, capped).await }.boxed()
        };
        // The collector is set only once, so this cannot fail.
        let _ = router.local.collector.set(Box::new(collect));
    }

    /// Collects quota for a shard led here. Returns whether the shard may lease more jobs now.
    async fn collect(&self, shard: u16, capped: Capped) -> bool {
        let Some(router) = self.router.upgrade() else { return false };
        let (key, wait) = capped.split();
        let (needed, since_ms) = wait.map_or((1, 0), |wait| (wait.cores.into(), wait.since_ms));
        if wait.is_some() && needed > key.cap(&router.node_state.meta.load()) {
            return false;
        }
        let turn = {
            let mut turns = self.turns.lock();
            let is_recent =
                |turn: &Turn| turn.try_lock().is_ok_and(|all| all.values().any(|(at, _)| at.elapsed() < PAUSE));
            turns.retain(|_, turn| Arc::strong_count(turn) > 1 || is_recent(turn));
            turns.entry(key).or_default().clone()
        };
        let mut failed = turn.lock().await;
        failed.retain(|_, (at, _)| at.elapsed() < PAUSE);
        // Jobs that have waited longer may find cores that were kept from the others.
        if failed.get(&needed).is_some_and(|(_, other_ms)| *other_ms <= since_ms) {
            return false;
        }
        for _ in 0..TRIES {
            match attempt(&router, shard, &capped).await {
                Some(free) if free >= needed => return true,
                Some(_) => break,
                None => {}
            }
            let apart = rand::rng().random_range(1..=APART_MS);
            tokio::time::sleep(Duration::from_millis(apart)).await;
        }
        failed.insert(needed, (Instant::now(), since_ms));
        false
    }
}

/// Returns how many more jobs or cores the shard may lease. `None`: another collection got in the way, or a shard has no leader.
async fn attempt(router: &Router, shard: u16, capped: &Capped) -> Option<u64> {
    let node_state = &router.node_state;
    let cap = capped.cap(&node_state.meta.load());
    let ticket = (node_state.clock.wall_ms(), node_state.node);
    let call = QuotaCall { capped: capped.clone(), cap, ticket, size: None };
    let outlook = node_state.health.outlook().clone();
    // Only the side of a partition with the meta group's leader may do this, and a named limit is never exceeded.
    let is_strict = matches!(capped, Capped::User(name) | Capped::Starts(name) if Subject::of_key(name).is_limit());
    let may_skip = !is_strict && outlook.unreached.age(0).is_none();
    let is_reached = |leader| leader == node_state.node || router.peers.is_connected(leader);
    let (others, silent): (Vec<_>, Vec<_>) = node_state
        .shards
        .iter()
        .filter(|slot| slot.shard != shard)
        .partition(|slot| is_reached(slot.leader()) && !outlook.health.leaderless.contains(&slot.shard));
    // Otherwise the others would give up quota for a collection that cannot succeed.
    if !silent.iter().all(|slot| may_skip && outlook.without_majority.age(slot.shard) >= Some(SUSPENDED)) {
        return None;
    }
    // This shard must see the ticket before the others are read.
    router.quota(shard, &call).await?;
    let quotas = futures::future::join_all(others.iter().map(|slot| router.quota(slot.shard, &call))).await;
    let call = call.granting_rest(quotas.into_iter().collect::<Option<Vec<_>>>()?);
    Some(router.quota(shard, &call).await?.free)
}
