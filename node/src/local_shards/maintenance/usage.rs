//! Measures what uses the disk, for the node's budget and for operators.

use crate::shared_state::NodeState;
use moso_base::supervisor::propagate_panic;
use moso_proto::health::DiskUsage;
use moso_queue::base::forecast::Forecast;
use moso_store::disk::Draw;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Measuring visits every file, so it waits this long unless the room has changed by one part in [`CHANGE_PARTS`].
const MEASURE_EVERY: Duration = Duration::from_secs(30);
const CHANGE_PARTS: u64 = 32;

#[derive(Default)]
struct Meter {
    forecast: Forecast,
    /// The time, the free space and the live jobs of the last measurement.
    last: Option<(Instant, u64, u64)>,
}

pub async fn watch(state: Arc<NodeState>) {
    let meter = Arc::new(parking_lot::Mutex::new(Meter::default()));
    loop {
        let (shared, meter) = (state.clone(), meter.clone());
        propagate_panic(tokio::task::spawn_blocking(move || meter.lock().look(&shared)).await);
        tokio::time::sleep_until(state.clock.beat_after(LOOK_EVERY)).await;
    }
}

impl Meter {
    fn look(&mut self, state: &NodeState) {
        let own = state.shards.used().filter(|slot| slot.store.load().is_some());
        let (disk, jobs) = (state.health.disk(), own.map(|slot| slot.status.load().live).sum::<u64>());
        let free = disk.ledger.budget().free;
        let is_close = |then: u64, now: u64| then.abs_diff(now) <= 100_000 + now / CHANGE_PARTS;
        if self
            .last
            .is_some_and(|last| last.0.elapsed() < MEASURE_EVERY && is_close(last.1, free) && is_close(last.2, jobs))
        {
            return;
        }
        self.last = Some((Instant::now(), free, jobs));

        let (mut usage, data) = (DiskUsage::default(), disk.folder());
        let (mut states, mut logged) = (bytes_in(&moso_store::sandboxes_dir(data)), 0);
        usage.live_bytes = states;
        for (_, store) in state.stores() {
            let ((live, ended), bodies) = (store.table_bytes(), store.logged_bytes());
            let kept = store.kept_bytes().unwrap_or(0).min(live + bodies);
            usage.live_bytes += live + bodies - kept;
            usage.ended_bytes += ended + kept;
            (states, logged) = (states + live + ended, logged + bodies);
        }
        let log = bytes_in(&moso_store::log_dir(data));
        (usage.log_bytes, usage.other_bytes) =
            (log.saturating_sub(logged), bytes_in(data).saturating_sub(states + log));
        disk.ledger.set_data(states, log, jobs);
        disk.check_space();

        let budget = disk.ledger.budget();
        self.forecast.add(state.clock.mono_ms() / 1_000, budget.room(Draw::Submission));
        (usage.size_bytes, usage.headroom_bytes) = (budget.size, budget.floor(Draw::Submission));
        usage.full_in_s = self.forecast.seconds_left();
        publish(&usage);
        *state.health.disk_usage.lock() = Some(usage);
    }
}

fn publish(usage: &DiskUsage) {
    for (part, bytes) in [
        ("live", usage.live_bytes),
        ("ended", usage.ended_bytes),
        ("log", usage.log_bytes),
        ("other", usage.other_bytes),
    ] {
        metrics::gauge!("moso_disk_used_bytes", "part" => part).set(bytes as f64);
    }
    metrics::gauge!("moso_disk_headroom_bytes").set(usage.headroom_bytes as f64);
}

/// The space that a directory takes. A file with several links, as in a checkpoint, is divided among them.
fn bytes_in(dir: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_in(&entry.path()),
        Ok(found) => found.blocks() * 512 / found.nlink().max(1),
        Err(_) => 0,
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}
