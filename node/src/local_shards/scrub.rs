//! Reads all states and the log in the background, so that damage is found while the other replicas are still sound.

use crate::local_shards::machine::{figures, load_machine, needed_bodies};
use crate::local_shards::replicas::LocalReplicas;
use moso_base::error::{Error, Result};
use moso_base::supervisor::propagate_panic;
use moso_store::StateStore;
use moso_store::disk::{Disk, Level};
use moso_store::state::Defect;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// A file in a state's directory, whose time says when the state was last read. So restarts do not postpone the scrub.
const SCRUBBED: &str = "SCRUBBED";
const LOOK_MAX: Duration = Duration::from_secs(60);
/// The scrub pauses after reading this much, for a multiple of the time that it took.
const STEP_BYTES: usize = 1 << 20;
const PAUSE_FACTOR: u32 = 19;
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub async fn run(replicas: Arc<LocalReplicas>) {
    let period = Duration::from_secs(replicas.config.scrub_s);
    if period.is_zero() {
        return std::future::pending().await;
    }
    // The pass ends when this task is dropped.
    let running = Arc::new(());
    loop {
        tokio::time::sleep(LOOK_MAX.min(period / 4)).await;
        let pace = Pace {
            running: Arc::downgrade(&running),
            bytes: 0,
            since: Instant::now(),
            disk: replicas.node_state.health.disk().clone(),
        };
        let replicas = replicas.clone();
        // The other half of the period is for the reading.
        propagate_panic(tokio::task::spawn_blocking(move || pass(&replicas, period / 2, pace)).await);
    }
}

/// Reads the replicas that have not been read for `due`.
fn pass(replicas: &LocalReplicas, due: Duration, mut pace: Pace) {
    let (state, mut oldest) = (&replicas.node_state, Duration::ZERO);
    for (shard, store) in state.stores().filter(|(_, store)| !store.is_damaged() && store.applied().is_some()) {
        let mark = store.dir().join(SCRUBBED);
        let mut age = age(&mark);
        // A checkpoint needs some space.
        if age >= due
            && pace.running.strong_count() > 0
            && pace.disk.level() < Level::Full
            && !pace.disk.ledger.is_cleaning()
        {
            // All replicas share the log, and every node has one of the meta group.
            let log = if shard == 0 { replicas.log.scrub(|bytes| pace.read(bytes)) } else { Ok(()) };
            match log.and_then(|()| read_state(replicas, shard, store, &mut pace)) {
                Ok(()) => age = std::fs::write(&mark, "\n").map_or(age, |()| Duration::ZERO),
                Err(error) => tracing::warn!(shard, %error, "the background integrity check (scrub) cannot read a \
                     replica"),
            }
        }
        oldest = oldest.max(age);
    }
    metrics::gauge!("moso_scrub_age_seconds").set(oldest.as_secs_f64());
}

/// The time since a state was last read. For a new one, it begins now. After the clock was set back, it is due.
fn age(mark: &Path) -> Duration {
    match mark.metadata().and_then(|file| file.modified()) {
        Ok(time) => time.elapsed().unwrap_or(Duration::MAX),
        Err(_) => std::fs::write(mark, "\n").map_or(Duration::MAX, |()| Duration::ZERO),
    }
}

/// Reads a checkpoint, which has the same files. The replica itself may be closed meanwhile.
fn read_state(replicas: &LocalReplicas, shard: u16, store: Arc<StateStore>, pace: &mut Pace) -> Result<()> {
    let (dir, source) = (moso_store::outgoing_dir(&replicas.config.data).join("scrub"), Arc::downgrade(&store));
    let made = store.check_current_file().and_then(|()| store.linked_copy(&dir, &replicas.shared));
    drop(store);
    let read = made.and_then(|copy| copy.verify_paced(|bytes| pace.read(bytes)).and_then(|()| load(shard, &copy)));
    let _ = moso_store::remove_folder(&dir);
    read.map_err(|error| source.upgrade().iter().fold(error, |error, source| source.noted(error)))
}

/// Decodes the records as a start does, and looks for missing bodies.
fn load(shard: u16, copy: &StateStore) -> Result<()> {
    if shard == 0 {
        return figures(shard, copy).map(drop);
    }
    for seq in copy.absent_bodies(needed_bodies(copy, &load_machine(shard, copy)?)?)? {
        copy.note_defect(seq, Defect::Certain);
    }
    Ok(())
}

struct Pace {
    running: Weak<()>,
    disk: Arc<Disk>,
    bytes: usize,
    since: Instant,
}

impl Pace {
    fn read(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        if self.bytes >= STEP_BYTES {
            metrics::counter!("moso_scrub_bytes_total").increment(self.bytes as u64);
            std::thread::sleep(PAUSE_MAX.min(self.since.elapsed() * PAUSE_FACTOR));
            (self.bytes, self.since) = (0, Instant::now());
            if self.disk.ledger.is_cleaning() {
                return Err(Error::NoSpace {
                    what: "scrubbing",
                    reason: "its checkpoint keeps space from being freed; will retry".into(),
                });
            }
            self.running
                .upgrade()
                .ok_or_else(|| Error::Read { what: "a state", reason: "the node is stopping".into() })?;
        }
        Ok(())
    }
}
