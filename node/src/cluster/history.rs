//! Writes the ended jobs of the shards led here to the history, if the configuration file names a folder for it.

use crate::model::clock::day_of;
use crate::model::error::{Error, Result, damaged_record};
use crate::model::views;
use crate::node_state::NodeState;
use crate::node_state::request::{ConfirmedState, Request};
use crate::shards::local::{LocalShards, QUERY_TIMEOUT, in_time};
use crate::store::history;
use crate::store::keys::EndedKind;
use crate::store::state::StateStore;
use moso_proto::{ShardId, setting};
use moso_queue::job::EndedJob;
use moso_queue::meta::MetaView;
use moso_queue::meta::limits::DAY_MS;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::oneshot;

/// Interval between checks for newly ended jobs.
const INTERVAL: Duration = Duration::from_secs(5);
/// Maximum jobs read at a time, so that they fit in the processor's cache.
const PAGE_JOBS: usize = 1_000;
/// Pause after each page of jobs, as a multiple of the time it took: a write uses at most a tenth of a core.
const PAGE_PAUSE: u32 = 9;
/// Pause after each round, as a multiple of its time including the page pauses: on average, writing uses a sixtieth of
/// a core.
const PAUSE: u32 = 5;
/// Maximum delay until a write ends when the node stops or no longer leads the shard.
const PAUSE_STEP: Duration = Duration::from_millis(50);
/// A day's last jobs are in the store this long after its end, ms.
const SETTLED_MS: u64 = 60_000;

/// What has been written to a shard's history files.
struct Written {
    /// Number of jobs that ended since the shard was created.
    ended: u64,
    /// The newest day that was complete.
    day: u16,
    /// The newest file.
    file: Option<Stamp>,
}

/// A file, and when it was written.
type Stamp = (PathBuf, SystemTime);

impl Written {
    /// Whether the newest file is unchanged. A leader that was replaced while it was stalled may resume, and overwrite
    /// the file with an older one.
    fn is_there(&self) -> bool {
        let time = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
        self.file.as_ref().is_none_or(|(path, written)| time(path) == Some(*written))
    }
}

/// Runs until the node stops.
pub async fn run(folder: PathBuf, local: Arc<LocalShards>) {
    let mut written: BTreeMap<u16, Written> = BTreeMap::new();
    // Dropped when the node stops, which must not wait for a long write.
    let alive = Arc::new(());
    if let Err(error) = std::fs::create_dir_all(&folder) {
        tracing::warn!(folder = %folder.display(), %error, "cannot create the history folder");
    }
    history::remove_unfinished(&folder, local.node_state.node);
    loop {
        let start = Instant::now();
        let led = led(&local.node_state);
        written.retain(|shard, _| led.contains_key(shard));
        for &shard in led.keys() {
            let now_ms = local.node_state.clock.wall_ms();
            let day = day_of(now_ms.saturating_sub(DAY_MS + SETTLED_MS));
            let Some((ended, store)) = state(&local, shard).await else { continue };
            let same = |known: &Written| (known.ended, known.day) == (ended, day) && known.is_there();
            if written.get(&shard).is_some_and(same) {
                continue;
            }
            let (folder, meta) = (folder.clone(), local.node_state.meta.load_full());
            let (running, node_state) = (Arc::downgrade(&alive), local.node_state.clone());
            // A leader that was replaced must not overwrite its successor's file.
            let leads = move || node_state.shard(shard).is_some_and(|slot| slot.leader() == node_state.node);
            let (node, goes_on) = (local.node_state.node, move || running.strong_count() > 0 && leads());
            match tokio::task::spawn_blocking(move || save(&folder, &store, shard, (&meta, now_ms, node), &goes_on))
                .await
            {
                Ok(Ok(file)) => drop(written.insert(shard, Written { ended, day, file })),
                Ok(Err(error)) => tracing::warn!(shard, %error, "cannot write the history; will retry"),
                Err(_) => {}
            }
        }
        let next = Instant::now() + INTERVAL.max(start.elapsed() * PAUSE);
        // End the pause early if the leaderships here change, however long this round took.
        while Instant::now() < next && led == self::led(&local.node_state) {
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// The shards led here, with their terms.
fn led(node_state: &NodeState) -> BTreeMap<u16, u64> {
    node_state.led_here().map(|slot| (slot.shard, slot.status.load().term)).collect()
}

/// The number of jobs that have ended in a shard, and its store, which has them all. `None`: the shard is not led here.
async fn state(local: &LocalShards, shard: u16) -> Option<(u64, Arc<StateStore>)> {
    let (reply, answer) = oneshot::channel();
    let query = move |snapshot: Option<ConfirmedState<'_>>| {
        drop(reply.send(snapshot.map(|state| (state.machine.ended_jobs(), state.store.clone()))));
    };
    local.request(shard, Request::Query(Box::new(query))).ok()?;
    in_time(answer, QUERY_TIMEOUT, shard).await.ok()?
}

fn pause(length: Duration, goes_on: &dyn Fn() -> bool) -> Result<()> {
    let end = Instant::now() + length;
    while goes_on() {
        match end.checked_duration_since(Instant::now()) {
            Some(left) if !left.is_zero() => std::thread::sleep(left.min(PAUSE_STEP)),
            _ => return Ok(()),
        }
    }
    Err(Error::Io { what: "the history".into(), source: std::io::ErrorKind::Interrupted.into() })
}

/// Writes the current day, and earlier ones whose file is missing or was written before the day ended. Returns the last
/// file.
fn save(
    folder: &Path,
    store: &StateStore,
    shard: u16,
    (meta, now_ms, node): (&MetaView, u64, u32),
    goes_on: &dyn Fn() -> bool,
) -> Result<Option<Stamp>> {
    let (today, mut last) = (day_of(now_ms), None);
    let first = u64::from(today).saturating_sub(meta.setting(&setting::ARCHIVE_DAYS)) as u16;
    for day in first..=today {
        let path = history::path(folder, day, shard);
        let written = path.metadata().and_then(|file| file.modified()).ok();
        let written_ms = written.and_then(|time| Some(time.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64));
        let complete_ms = (u64::from(day) + 1) * DAY_MS + SETTLED_MS;
        if written_ms.is_some_and(|written| written >= complete_ms) {
            continue;
        }
        let (mut after, mut begun) = (Some((day, 0)), Instant::now());
        let mut page = || {
            pause(begun.elapsed() * PAGE_PAUSE, goes_on)?;
            begun = Instant::now();
            let rows = store.scan_ended(EndedKind::Job, after, PAGE_JOBS)?;
            let rows = rows.into_iter().take_while(|(of, ..)| *of == day);
            let jobs = rows.map(|(_, seq, bytes)| {
                after = Some((day, seq));
                let mut ended = EndedJob::decode(seq, bytes).map_err(|error| damaged_record(shard, seq, &error))?;
                // The history stores neither output nor details.
                (ended.report.output, ended.report.details) = Default::default();
                Ok(views::ended_job(ShardId(shard), &ended, meta))
            });
            jobs.collect::<Result<Vec<_>>>()
        };
        // An empty file would only say that nothing ended.
        let begin = page()?;
        if !begin.is_empty() {
            let mut begin = Some(begin);
            let time = history::write(&path, node, || begin.take().map_or_else(&mut page, Ok))?;
            last = Some((path, time));
        }
    }
    Ok(last)
}
