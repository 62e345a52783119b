//! Replaces the parts of a day by one file. That is safe at any time, also while others add or merge.

use crate::access;
use crate::draft::{self, Draft};
use crate::error::at;
use crate::file::Pace;
use crate::listing::{Listing, marker_name, merged_name};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

/// Time for readers to finish a list that began too early to show the marker.
const LISTING: Duration = Duration::from_millis(100);
const MARKER_TEXT: &str = "moso is replacing the parts of this day by one file. Until it has, a query of all files \
                           could count jobs twice, so this one makes it fail. Ask again, or use `moso history`.\n";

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
    let marker = day.join(marker_name(day, &draft.tag));
    let marked = access::create_file(&marker)?.write_all(MARKER_TEXT.as_bytes()).map_err(at(&marker));
    let published = marked.and_then(|()| access::sync(day)).and_then(|()| {
        std::thread::sleep(LISTING);
        draft.publish(&merged_name(day, first, last))
    });
    finish_merge(day)?;
    published?;
    // Those that were there all along are of nodes that will not come back to this day.
    draft::remove(day, before.drafts.iter().filter(|name| now.drafts.contains(name)))?;
    Ok(parts.len())
}

/// Ends the replacing of parts, whoever has begun it, so that readers with a pattern can read the day again.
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
