//! Runs the [`Cleaner`] in the background, and returns the segments that states have released to the log.

use crate::local_shards::replicas::LocalReplicas;
use crate::local_shards::snapshot::receiver::Receiver;
use crate::shared_state::NodeState;
use moso_store::SpaceReclaimer;
use moso_store::cleaner::{Cleaner, Pressure};
use moso_store::disk::{Draw, Level};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Released segments are returned this often, so that the log seldom has to create a file.
const TICK: Duration = Duration::from_secs(1);
/// Ticks between two passes of the cleaner, each of which looks at every segment of every state.
const PASS_TICKS: u64 = 5;
/// A log that has begun no segment for this long gives up the files that it keeps for reuse.
const IDLE: Duration = Duration::from_secs(60);

struct Cleaning {
    replicas: Arc<LocalReplicas>,
    cleaner: Cleaner,
    /// The log's newest segment, and when its writer last began one.
    newest: (u64, Instant),
}

pub async fn run(replicas: Arc<LocalReplicas>, receiver: Arc<Receiver>) {
    let cleaner = Cleaner::new((replicas.config.log_segment_mib as u64) << 20);
    let cleaning = Arc::new(parking_lot::Mutex::new(Cleaning { replicas, cleaner, newest: (0, Instant::now()) }));
    for tick in (0..PASS_TICKS).cycle() {
        let (cleaning, receiver) = (cleaning.clone(), receiver.clone());
        let step = move || {
            receiver.drop_abandoned();
            cleaning.lock().step(tick == 0);
        };
        moso_base::supervisor::propagate_panic(tokio::task::spawn_blocking(step).await);
        tokio::time::sleep(TICK).await;
    }
}

impl Cleaning {
    fn step(&mut self, is_pass_due: bool) {
        let LocalReplicas { node_state, log, .. } = &*self.replicas;
        let disk = node_state.health.disk();
        let (is_urgent, shortages) = (disk.disk_is_low(), disk.ledger.shortages());
        // What is left of a damaged replica must not stand in the way of its replacement.
        if disk.level() >= Level::Full || !shortages.is_empty() || !lacks_a_state(node_state) {
            log.segments().stop_preserving();
        }
        shortages.iter().for_each(|(shard, _)| moso_store::damaged::delete_files(disk.folder(), *shard));
        log.reclaim();
        if is_pass_due || is_urgent {
            let stores = node_state.stores().map(|(_, store)| store).collect();
            let pressure = Pressure { is_urgent, room: disk.ledger.room(Draw::Cleanup) };
            if self.cleaner.pass(log, stores, pressure, Instant::now()) && is_urgent {
                disk.ledger.note_cleaning();
            }
        }
        if log.newest() != self.newest.0 {
            self.newest.1 = Instant::now();
        }
        let is_idle = self.newest.1.elapsed() >= if is_urgent { TICK } else { IDLE };
        // A write that had to wait for space would block the task that frees it.
        let has_room =
            || disk.ledger.budget().room(Draw::Cleanup) > (self.replicas.config.log_segment_mib as u64) << 19;
        if (is_idle || log.needs_tidying())
            && has_room()
            && let Err(error) = log.tidy(is_idle)
        {
            tracing::error!(%error, "cannot write the log; stopping the node");
            moso_store::presence::end_after(&error);
        }
        self.newest.0 = log.newest();
        let (before, damage) = (node_state.health.log_damage(), log.damage());
        if let Some(reason) = damage.as_ref().filter(|_| before.is_none()) {
            tracing::error!(
                reason,
                "retiring a damaged segment of the Raft log; do not restart the node until `moso doctor` passes"
            );
        }
        node_state.health.set_log_damage(damage);
    }
}

/// Whether a replica that belongs on this node is missing, damaged or still empty.
pub fn lacks_a_state(node_state: &NodeState) -> bool {
    node_state.shards.with_new().any(|slot| {
        slot.replicas.load().contains(&node_state.node)
            && slot.store.load_full().is_none_or(|store| store.is_damaged() || store.applied().is_none())
    })
}
