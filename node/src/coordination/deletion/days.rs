//! Deletes the expired days of this node's replicas, without involving the log.

use super::needed;
use crate::coordination::router::Router;
use crate::local_shards::query::on_disk;
use moso_base::error::Error;
use moso_queue::Fault;
use moso_queue::leader::upstream::locate;
use moso_store::state::{Expiry, StateStore};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const INTERVAL: Duration = Duration::from_secs(2);
/// For how long the answers of all shards about their upstream tasks are reused.
const NEEDED_LIFE: Duration = Duration::from_secs(5);

/// The tasks on which others depend, or why they are unknown, and since when.
type Needed = Option<(Result<BTreeSet<u64>, Fault>, Instant)>;

pub async fn run(router: Arc<Router>) {
    let mut done = BTreeMap::new();
    loop {
        sleep_until(router.node_state.clock.beat_after(INTERVAL)).await;
        let (mut due, mut needed) = (Vec::new(), None);
        for slot in router.node_state.shards.with_new() {
            let expiry = slot.expiry.lock().take().filter(|expiry| done.get(&slot.shard) != Some(expiry));
            due.extend(expiry.map(|expiry| (slot.shard, expiry)));
        }
        for (shard, expiry) in due {
            let store = router.node_state.shard(shard).and_then(|slot| slot.store.load_full());
            let Some(store) = store.filter(|store| !store.is_damaged()) else { continue };
            match expire(&router, (shard, store), expiry, &mut needed).await {
                Ok(is_done) => done.extend(is_done.then_some((shard, expiry))),
                Err(fault) => tracing::warn!(shard, reason = fault.message, "cannot delete expired jobs; will retry"),
            }
        }
    }
}

/// Returns whether nothing is left to do.
async fn expire(
    router: &Router,
    (shard, store): (u16, Arc<StateStore>),
    expiry: Expiry,
    known: &mut Needed,
) -> Result<bool, Fault> {
    let asked = store.clone();
    let old_days = on_disk(move || asked.days_before(expiry.unsuccessful).map_err(Error::into_fault)).await?;
    let awaited = if old_days.is_empty() { Ok(Vec::new()) } else { awaited_in(router, shard, known).await };
    on_disk(move || {
        // While a shard cannot say what its tasks wait for, only the successful jobs expire.
        let dropped = awaited
            .and_then(|awaited| store.expire_all_before(expiry.unsuccessful, &awaited).map_err(Error::into_fault));
        let is_thinned = store.expire_successful_before(expiry.successful).map_err(Error::into_fault)?;
        dropped.map(|()| is_thinned)
    })
    .await
}

/// The numbers of a shard's tasks on which live tasks depend.
async fn awaited_in(router: &Router, shard: u16, known: &mut Needed) -> Result<Vec<u64>, Fault> {
    let fresh = match known.take().filter(|(_, at)| at.elapsed() < NEEDED_LIFE) {
        Some(fresh) => fresh,
        None => (needed(router).await, Instant::now()),
    };
    let all = known.insert(fresh).0.as_ref().map_err(Fault::clone)?;
    Ok(all.iter().map(|&id| locate(id)).filter(|(of, _)| *of == shard).map(|(_, seq)| seq).collect())
}
