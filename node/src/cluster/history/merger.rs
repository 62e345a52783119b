//! Merges the parts of days that are over. A wrong clock makes that early or late, and does no other harm.

use super::background::{self, Shutdown};
use crate::node_state::NodeState;
use moso_parquet::Listing;
use moso_proto::history::day_folder;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between looks at the days that have parts. A day is merged if nothing has changed in it since the last one.
const INTERVAL: Duration = Duration::from_secs(10);
/// Interval between looks at all days, ms.
const SURVEY_MS: u64 = 600_000;
/// All nodes have written a day's last jobs this long after its end, ms.
const SETTLED_MS: u64 = 180_000;

/// A day's files, and the sizes of those that are being written.
type Seen = (Listing, Vec<u64>);

struct Merger {
    folder: PathBuf,
    node: u32,
    /// The days that may need work, as they were last seen.
    days: BTreeMap<PathBuf, Option<Seen>>,
    /// When all days were last looked at, and which was the first one that was not over.
    surveyed: Option<(u64, PathBuf)>,
}

pub async fn run(folder: PathBuf, node_state: Arc<NodeState>, mut stopping: watch::Receiver<bool>) {
    let mut merger = Merger { folder, node: node_state.node, days: BTreeMap::new(), surveyed: None };
    loop {
        let clock = node_state.clock;
        let look = move |shutdown: &Shutdown| {
            merger.look(clock.mono_ms(), clock.wall_ms(), shutdown);
            merger
        };
        let Some(looked) = background::run(stopping.clone(), look).await else { return };
        merger = looked;
        if tokio::time::timeout(INTERVAL, stopping.wait_for(|stopping| *stopping)).await.is_ok() {
            return;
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
            self.surveyed = Some((mono_ms, open.clone()));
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

/// Returns whether to look at the day again soon.
fn tend(day: &Path, is_over: bool, seen: &mut Option<Seen>, node: u32, shutdown: &Shutdown) -> io::Result<bool> {
    let mut pace = || if shutdown.has_begun() { Err(io::ErrorKind::Interrupted.into()) } else { shutdown.check() };
    pace()?;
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
    match moso_parquet::merge(day, node, &mut pace) {
        Ok(0) => {}
        Ok(parts) => tracing::info!(day = %day.display(), parts, "merged one day's history files"),
        // Another node was faster.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(true)
}
