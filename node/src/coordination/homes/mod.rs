//! Runs the protocol of [homes] over this node's router.

pub mod controller;

use crate::coordination::router::Router;
use crate::local_shards::local::QUERY_TIMEOUT;
use crate::shared_state::NodeState;
use bytes::Bytes;
use futures::FutureExt as _;
use moso_proto::homes::Homes;
use moso_proto::{Code, ShardId};
use moso_queue::leader::admission::capacity;
use moso_queue::leader::homes::{self, Shards};
use moso_queue::records::home::{HomeFacts, HomeQuery};
use moso_queue::{Fault, Reply};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// The longest pause between two attempts to find a home. A handover without many keys takes a few milliseconds.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// How often a leader checks a page of its claims while their tasks stay live.
const CHECK_CLAIMS: Duration = Duration::from_secs(1);

impl Shards for Router {
    fn home(&self, position: u32) -> Option<u16> {
        self.node_state.meta.load().homes().serving(position)
    }

    async fn pause(&self, nth: u32) -> Result<(), Fault> {
        if PAUSE_MAX * nth > QUERY_TIMEOUT {
            let text = "the queue is moving to another shard, which has not finished yet: see `moso status`";
            return Err(Fault { retry_after_ms: 100, ..Fault::new(Code::Unavailable, text) });
        }
        let until = Instant::now() + PAUSE_MAX.min(Duration::from_millis(1 << nth.min(8)));
        let _ = Box::pin(tokio::time::timeout_at(until, self.node_state.meta.changed())).await;
        Ok(())
    }

    async fn propose(&self, shard: u16, command: Bytes) -> Result<Reply, Fault> {
        self.submit(shard, command).await
    }

    async fn read(&self, shard: u16, query: HomeQuery) -> Result<HomeFacts, Fault> {
        self.query(shard, &query).await
    }
}

/// Lets the shards led here claim unique keys for their retries.
pub fn install(router: &Arc<Router>) {
    let weak = Arc::downgrade(router);
    let claim = move |(shard, round), keys| {
        let router = weak.upgrade();
        async move { homes::claim_keys(&*router.ok_or_else(|| Fault::not_leader(shard))?, (shard, round), keys).await }
            .boxed()
    };
    // It is set only once, so this cannot fail.
    let _ = router.local.claimer.set(Box::new(claim));
}

/// Drops the claims of tasks that have ended, in the shards led here.
pub async fn release_claims(router: Arc<Router>) {
    let (node_state, mut next) = (&router.node_state, BTreeMap::<u16, u64>::new());
    loop {
        tokio::time::sleep_until(node_state.clock.beat_after(CHECK_CLAIMS)).await;
        let slots = node_state.led_here().filter(|slot| slot.has_claims.load(Ordering::Relaxed));
        let shards: Vec<u16> = slots.map(|slot| slot.shard).collect();
        for shard in shards {
            let from = next.entry(shard).or_default();
            while let Ok((released, after)) = homes::release_claims(&*router, shard, *from).await {
                *from = after.unwrap_or(0);
                if released == 0 || after.is_none() {
                    break;
                }
            }
        }
    }
}

/// A shard's live jobs, according to this node's replica, or else to the leader's last report.
pub fn live_in(node_state: &NodeState, shard: ShardId) -> u64 {
    let Some(slot) = node_state.shard(shard.0) else { return 0 };
    if slot.inbox.load().is_some() {
        return slot.status.load().live;
    }
    let reported = node_state.hints().get(&slot.leader()).and_then(|report| {
        report.load().shards.iter().find(|hint| hint.status.shard == shard.0).map(|hint| hint.status.live)
    });
    reported.unwrap_or(0)
}

/// The shard that new tasks without a key should go to instead of this one, if it is full or has no majority.
pub fn substitute(node_state: &NodeState, shard: ShardId) -> Option<ShardId> {
    let outlook = node_state.health.outlook();
    let live = |shard: ShardId| (!outlook.is_lost(shard.0)).then(|| live_in(node_state, shard));
    capacity::alternative(shard, &node_state.meta.load(), live)
}

/// The table that clients get.
pub fn for_clients(node_state: &NodeState) -> Homes {
    let mut homes = node_state.meta.load().homes().clone();
    for (_, shard) in &mut homes.ranges {
        *shard = substitute(node_state, ShardId(*shard)).map_or(*shard, |other| other.0);
    }
    homes
}
