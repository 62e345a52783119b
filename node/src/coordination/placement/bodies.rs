//! Replaces this node's damaged job bodies with copies from other replicas. See `node/docs/bodies.md`.

use crate::coordination::router::Router;
use crate::local_shards::calls::{BodyCopy, GetBody};
use crate::local_shards::query::{on_disk, on_reactor};
use crate::shared_state::NodeState;
use bytes::Bytes;
use moso_base::error::Error;
use moso_proto::ShardId;
use moso_proto::shards::node_of;
use moso_queue::Fault;
use moso_queue::meta::lost_body::Search;
use moso_store::state::{Defect, StateStore};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(router: Arc<Router>) {
    let (state, mut searches) = (&router.node_state, BTreeMap::<(u16, u64), Search>::new());
    metrics::counter!("moso_bodies_replaced_total").increment(0);
    loop {
        tokio::time::sleep_until(state.clock.beat_after(INTERVAL)).await;
        let mut earlier = std::mem::take(&mut searches);
        let stores = state.shards.used().filter_map(|slot| Some((slot.shard, slot.store.load_full()?)));
        let stores: Vec<_> =
            stores.filter(|(_, store)| !store.defects().is_empty() && state.meta.load().version() > 0).collect();
        for (shard, store) in stores {
            for (seq, defect) in store.defects() {
                let mut search = earlier.remove(&(shard, seq)).unwrap_or_else(|| Search::new(written(&store)));
                if (Body { router: &router, shard, store: &store, seq }).fix(defect, &mut search).await == Ok(true) {
                    store.forget_defect(seq);
                } else {
                    searches.insert((shard, seq), search);
                }
            }
        }
        state.health.damaged_bodies.store(searches.len() as u32, Ordering::Relaxed);
        metrics::gauge!("moso_bodies_damaged")
            .set(searches.len() as f64 + f64::from(state.health.lost_bodies.load(Ordering::Relaxed)));
    }
}

fn written(store: &StateStore) -> u64 {
    store.applied().map_or(u64::MAX, |(at, _)| at.index)
}

pub async fn own_copy(state: &NodeState, shard: u16, seq: u64) -> Result<BodyCopy, Fault> {
    let none = BodyCopy { body: None, written: u64::MAX };
    let Some(store) = state.shard(shard).and_then(|slot| slot.store.load_full()) else { return Ok(none) };
    // The body may then be in a part of the log that cannot be applied or written yet.
    let is_stalled = state.health.disk().is_unwilling() || state.leader(shard) == Some(0);
    on_disk(move || match (written(&store), store.body(seq)) {
        (_, Ok(None)) if is_stalled => Err(Fault::busy(shard)),
        (written, Ok(body)) => Ok(BodyCopy { body, written }),
        (_, Err(error)) if error.is_damage() => Ok(none),
        (_, Err(error)) => Err(error.into_fault()),
    })
    .await
}

struct Body<'a> {
    router: &'a Router,
    shard: u16,
    store: &'a Arc<StateStore>,
    seq: u64,
}

impl Body<'_> {
    /// Returns whether nothing is left to do.
    async fn fix(&self, defect: Defect, search: &mut Search) -> Result<bool, Fault> {
        let &Body { router, shard, store, seq } = self;
        let (state, id) = (&router.node_state, ShardId(shard).id(seq));
        if defect == Defect::Suspected {
            let is_missing = on_reactor(&router.local, shard, move |now| {
                (now.machine.is_live(seq) || now.machine.task(seq).is_some())
                    && !matches!(now.store.body(seq), Ok(Some(_)))
            });
            if is_missing.await != Ok(true) {
                return Ok(true);
            }
            store.note_defect(seq, Defect::Certain);
        }
        if own_copy(state, shard, seq).await?.body.is_some() {
            return Ok(true);
        }
        let meta = state.meta.load_full();
        let rebuild = || store.noted(Error::damaged(shard, "body", seq, "it is missing or unreadable"));
        let replicas = meta.shards().wanted(shard).into_iter().chain(meta.shards().leaving(shard).iter().copied());
        let (others, mut answers) =
            (replicas.map(node_of).filter(|node| *node != state.node).collect::<BTreeSet<_>>(), Vec::new());
        for node in others {
            let answer = router.send(node, shard, &GetBody { seq }).await.ok();
            let Some(BodyCopy { body: Some(body), .. }) = answer else {
                answers.push((node, answer.map(|copy| copy.written)));
                continue;
            };
            match store.matches_pointer(seq, &body).map_err(Error::into_fault)? {
                Some(true) => {
                    self.replace(Some(body)).await?;
                    tracing::error!(
                        id,
                        from = node,
                        "replaced a damaged job body with another replica's copy; check the disk"
                    );
                    metrics::counter!("moso_bodies_replaced_total").increment(1);
                    return Ok(true);
                }
                // The task was changed, and one of the replicas has not applied that yet.
                Some(false) => answers.push((node, None)),
                None => {
                    // Nothing could verify the copy, and a state that has lost one row may have lost others.
                    rebuild();
                    return Ok(true);
                }
            }
        }
        let is_lost = search.is_lost(&answers, state.clock.mono_ms());
        if is_lost {
            self.replace(None).await?;
            state.health.lost_bodies.fetch_add(1, Ordering::Relaxed);
            tracing::error!(
                id,
                "a job body is damaged, and no replica has a sound copy; if its job is waiting, it will fail"
            );
        }
        Ok(is_lost)
    }

    async fn replace(&self, copy: Option<Bytes>) -> Result<(), Fault> {
        let (store, seq) = (self.store.clone(), self.seq);
        on_disk(move || store.replace_body(seq, copy.as_deref()).map_err(Error::into_fault)).await
    }
}
