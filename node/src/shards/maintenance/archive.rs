//! What each replica does for its archive by itself: it drops old days, evicts bodies, and indexes older records.

use crate::node_state::NodeState;
use moso_base::clock::day_of;
use moso_base::error::Error;
use moso_base::limits::KEPT_BYTES_MAX;
use moso_base::supervisor::propagate_panic;
use moso_proto::setting;
use moso_queue::Machine;
use moso_queue::base::limits::DAY_MS;
use moso_queue::records::failure::Rank;
use moso_store::state::{Evicted, StateStore};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::spawn_blocking;

/// Jobs that the history lacks are kept for at most this many days beyond `archive_days`. A broken history must not fill
/// the disks.
const HISTORY_GRACE_DAYS: u16 = 7;
const WATCH_EVERY: Duration = Duration::from_secs(5);

/// The arguments of [`StateStore::drop_ended_before`].
pub struct Expiry {
    day: u16,
    spared: Vec<Range<u64>>,
}

impl Expiry {
    /// `None`: no further day has expired.
    pub fn due(machine: &Machine, dropped_before: u16, node_state: &NodeState) -> Option<Expiry> {
        let span_ms = node_state.meta.load().setting(&setting::ARCHIVE_DAYS) * DAY_MS;
        // Readers rely on the days before the shard's own time.
        let by_age = day_of(node_state.kept_since_ms(machine, span_ms)).min(node_state.oldest_day(machine));
        let day = with_grace(by_age, node_state.history_before_ms(machine));
        (day != dropped_before).then(|| Expiry { day, spared: machine.needed_jobs(u64::from(day) * DAY_MS) })
    }
}

fn with_grace(first_day: u16, history_before_ms: u64) -> u16 {
    day_of(history_before_ms).clamp(first_day.saturating_sub(HISTORY_GRACE_DAYS), first_day)
}

pub fn trim(shard: u16, store: &StateStore, expiry: Option<&Expiry>) -> Result<(), Error> {
    if let Some(Expiry { day, spared }) = expiry {
        // A retry of a task must find all its failed jobs, however early they failed.
        let mut spared = [spared.clone(), store.jobs_of_tasks_across(u64::from(*day) * DAY_MS)?].concat();
        spared.sort_by_key(|jobs| jobs.start);
        spared.dedup_by_key(|jobs| jobs.start);
        store.drop_ended_before(*day, &spared)?;
    }
    let mut evicted = Evicted::new();
    let result = store.evict_bodies(KEPT_BYTES_MAX, &mut evicted);
    for ((rank, owner), payloads) in evicted {
        count_evictions(rank, payloads);
        tracing::warn!(
            shard,
            ?owner,
            state = rank.name(),
            payloads,
            "the payloads of ended jobs exceeded the shard's limit of {KEPT_BYTES_MAX} bytes, so some were evicted \
             and cannot be retried; delete ended jobs that you do not need, or lower archive_days"
        );
    }
    result
}

fn count_evictions(rank: Rank, payloads: u64) {
    metrics::counter!("moso_evicted_payloads_total", "state" => rank.name()).increment(payloads);
}

/// Indexes older records with at most half of one core, and updates the archive's metrics.
pub async fn watch(node_state: Arc<NodeState>) {
    [Rank::Finished, Rank::Cancelled, Rank::Failed].into_iter().for_each(|rank| count_evictions(rank, 0));
    loop {
        let (node_state, began) = (node_state.clone(), Instant::now());
        let has_more = propagate_panic(spawn_blocking(move || step(&node_state)).await) == Some(true);
        tokio::time::sleep(if has_more { began.elapsed() } else { WATCH_EVERY }).await;
    }
}

fn step(node_state: &NodeState) -> bool {
    let (mut unindexed, mut kept_bytes, mut has_more) = (0, 0, false);
    for (shard, store) in node_state.stores().filter(|(_, store)| !store.is_damaged()) {
        kept_bytes = store.kept_bytes().unwrap_or(0).max(kept_bytes);
        if store.is_indexed().is_ok_and(|is_indexed| !is_indexed) {
            unindexed += 1;
            let warn = |error: &Error| tracing::warn!(shard, %error, "cannot index the archive; will retry");
            has_more |=
                !node_state.health.disk().is_unwilling() && store.index_more().inspect_err(warn).unwrap_or(false);
        }
    }
    metrics::gauge!("moso_unindexed_replicas").set(unindexed);
    metrics::gauge!("moso_kept_payload_bytes").set(kept_bytes as f64);
    has_more
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_that_the_history_lacks_are_kept_for_a_limited_time() {
        let kept = [u64::MAX, 101 * DAY_MS, 98 * DAY_MS + 5, 0].map(|written_ms| with_grace(100, written_ms));
        assert_eq!(kept, [100, 100, 98, 93]);
    }
}
