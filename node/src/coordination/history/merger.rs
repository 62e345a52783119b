//! Removes the rows of retried jobs, and merges the parts of days that are over. A wrong clock makes that early or late,
//! and does no other harm.

use super::background::{self, Shutdown};
use crate::shared_state::NodeState;
use moso_parquet::Listing;
use moso_proto::history::day_folder;
use moso_queue::meta::limits::DAY_MS;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Interval between looks at the days that have parts. A day is merged if nothing has changed in it since the last one.
const INTERVAL: Duration = Duration::from_secs(10);
/// Interval between looks at all days, ms.
const SURVEY_MS: u64 = 600_000;
/// All nodes have written a day's last jobs this long after its end, ms.
const SETTLED_MS: u64 = 180_000;
/// Removing rows takes at most one part in this many of the time, because it may write a whole day again.
const REMOVAL_PART: u64 = 10;

/// A day's files, and the sizes of those that are being written.
type Seen = (Listing, Vec<u64>);

struct Merger {
    folder: PathBuf,
    node: u32,
    /// The days that may need work, as they were last seen.
    days: BTreeMap<PathBuf, Option<Seen>>,
    /// When all days were last looked at, and which was the first one that was not over.
    surveyed: Option<(u64, PathBuf)>,
    /// The days that may have rows of retried jobs, and when to go on with them, by the monotonic clock.
    retried: BTreeSet<PathBuf>,
    removal_ms: u64,
}

pub async fn run(folder: PathBuf, node_state: Arc<NodeState>, mut stopping: watch::Receiver<bool>) {
    let (days, retried) = Default::default();
    let mut merger = Merger { folder, node: node_state.node, days, surveyed: None, retried, removal_ms: 0 };
    loop {
        for day in std::mem::take(&mut *node_state.ends().retried_days.lock()) {
            merger.retried.insert(merger.folder.join(day_folder(u64::from(day) * DAY_MS)));
        }
        let clock = node_state.clock;
        let look = move |shutdown: &Shutdown| {
            merger.look(clock.mono_ms(), clock.wall_ms(), shutdown);
            merger
        };
        let Some(looked) = background::run(stopping.clone(), look).await else { return };
        merger = looked;
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            () = node_state.ends().removal_due.notified() => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}

impl Merger {
    fn look(&mut self, mono_ms: u64, wall_ms: u64, shutdown: &Shutdown) {
        let open = self.folder.join(day_folder(wall_ms.saturating_sub(SETTLED_MS)));
        if self.surveyed.as_ref().is_none_or(|(at_ms, first)| mono_ms >= at_ms + SURVEY_MS || *first != open) {
            // If the folder fails, the writer says so.
            for day in moso_parquet::folders(&self.folder, 0).unwrap_or_default() {
                self.days.entry(day).or_default();
            }
            self.retried.extend(moso_parquet::days(&self.folder, 0).unwrap_or_default());
            self.surveyed = Some((mono_ms, open.clone()));
        }
        if mono_ms >= self.removal_ms {
            let began = Instant::now();
            self.retried.retain(|day| remove_retried(day, self.node, shutdown));
            self.removal_ms = mono_ms + began.elapsed().as_millis() as u64 * REMOVAL_PART;
        }
        self.days.retain(|day, seen| {
            tend(day, *day < open, seen, self.node, shutdown).unwrap_or_else(|error| {
                if error.kind() != io::ErrorKind::Interrupted {
                    tracing::warn!(%error, "cannot merge one day's history files; will retry");
                }
                false
            })
        });
    }
}

/// Ends the work when the node begins to stop.
fn pace(shutdown: &Shutdown) -> io::Result<()> {
    if shutdown.has_begun() { Err(io::ErrorKind::Interrupted.into()) } else { shutdown.check() }
}

/// Returns whether to try again soon.
fn remove_retried(day: &Path, node: u32, shutdown: &Shutdown) -> bool {
    let Err(error) = moso_parquet::remove_retried(day, node, &mut || pace(shutdown)) else { return false };
    // Another node may get in the way.
    let is_passing = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::Interrupted);
    if !is_passing {
        tracing::warn!(%error, "cannot remove the rows of retried jobs from one day's history files; will retry");
    }
    is_passing
}

/// Returns whether to look at the day again soon.
fn tend(day: &Path, is_over: bool, seen: &mut Option<Seen>, node: u32, shutdown: &Shutdown) -> io::Result<bool> {
    pace(shutdown)?;
    let listing = Listing::of(day)?;
    if listing.is_being_replaced() {
        return moso_parquet::finish_merge(day).map(|()| true);
    }
    if !is_over || !listing.can_be_merged() {
        return Ok(false);
    }
    let sizes = listing.drafts().iter().map(|name| day.join(name).metadata().map_or(0, |file| file.len())).collect();
    let now = Some((listing, sizes));
    if *seen != now {
        // Jobs still come, or another node merges.
        *seen = now;
        return Ok(true);
    }
    match moso_parquet::merge(day, node, &mut || pace(shutdown)) {
        Ok(0) => {}
        Ok(parts) => tracing::info!(day = %day.display(), parts, "merged one day's history files"),
        // Another node was faster.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(true)
}
