//! Replaces the parts of a day by one file. That is safe at any time, also while others add or merge.

use crate::access;
use crate::draft::{self, Draft};
use crate::error::at;
use crate::file::Pace;
use crate::listing::{Listing, marker_name, merged_name};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time for readers to finish a list that began too early to show the marker.
const LISTING: Duration = Duration::from_millis(100);
const MARKER_TEXT: &str = "moso is replacing files of this day. Until it has, a query of all files could count jobs \
                           twice, so this one makes it fail. Ask again, or use `moso history`.\n";

/// Publishes files that replace others. Readers with a pattern fail from then on, until [`finish_merge`] is called.
pub(crate) struct Replacement<'a> {
    day: &'a Path,
    /// The marker of the previous file.
    marker: Option<PathBuf>,
}

impl<'a> Replacement<'a> {
    pub fn in_day(day: &'a Path) -> Self {
        Replacement { day, marker: None }
    }

    /// The draft must be claimed. It gets a marker of its own, because another node may be about to remove earlier ones.
    pub fn publish(&mut self, draft: Draft, name: &str) -> io::Result<()> {
        let marker = self.day.join(marker_name(self.day, &draft.tag));
        access::create_file(&marker)?.write_all(MARKER_TEXT.as_bytes()).map_err(at(&marker))?;
        access::sync(self.day)?;
        if !self.marker.replace(marker).is_some_and(|previous| previous.exists()) {
            std::thread::sleep(LISTING);
        }
        draft.publish(name)
    }
}

/// Merges a day's parts. Returns their number; 0 if there are too few, or another node was faster.
///
/// # Errors
/// If a part is damaged, or the folder cannot be used. No row is lost by that.
pub fn merge(day: &Path, node: u32, pace: Pace) -> io::Result<usize> {
    let before = Listing::of(day)?;
    let parts: Vec<_> = before.parts().collect();
    let [(first, _), .., (last, _)] = parts[..] else { return Ok(0) };
    let (mut draft, mut writer) = Draft::create(day, node)?;
    for (_, name) in &parts {
        writer.copy(&day.join(name), pace)?;
    }
    writer.finish(pace)?;
    let now = draft.claim()?;
    if !now.parts().take_while(|(number, _)| *number <= last).eq(parts.iter().copied()) {
        return Ok(0);
    }
    let published = Replacement::in_day(day).publish(draft, &merged_name(day, first, last));
    finish_merge(day)?;
    published?;
    // Those that were there all along are of nodes that will not come back to this day.
    draft::remove(day, before.drafts.iter().filter(|name| now.drafts.contains(name)))?;
    Ok(parts.len())
}

/// Ends the replacing of files, whoever has begun it, so that readers with a pattern can read the day again.
///
/// # Errors
/// If the folder cannot be used.
pub fn finish_merge(day: &Path) -> io::Result<()> {
    let markers = Listing::of(day)?.markers;
    if markers.is_empty() {
        return Ok(());
    }
    // A merge that is stalled must not publish its file once its marker is gone.
    draft::wait_for_claims(day)?;
    draft::remove_claims(day, "")?;
    let replaced = Listing::of(day)?.replaced;
    // Each step is on disk before the next, because a machine may fail too.
    access::sync(day)?;
    draft::remove(day, &replaced)?;
    access::sync(day)?;
    draft::remove(day, &markers)
}
