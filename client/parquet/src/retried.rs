//! Removes the rows of jobs that were retried after they had ended, so that a job has only the row of its last end.
//!
//! A day's folder [`RETRIED`] has a copy of each such row. The copies stay, so a row that was removed is never added
//! again, and readers that know of them count right before the row has gone.

use crate::access;
use crate::draft::{self, Draft};
use crate::error::at;
use crate::file::{self, Pace, Reader};
use crate::listing::{Entry, Kind, Listing, is_gone, read_day};
use crate::merge::{Replacement, finish_merge};
use crate::row::{Key, key};
use moso_proto::history::RETRIED;
use std::collections::HashSet;
use std::io::{self, Write as _};
use std::path::Path;

/// The file in [`RETRIED`] that names the files whose rows have been removed. Without it, the work is only repeated.
const REMOVED: &str = ".removed";

/// The rows of a day that no longer count, because their jobs were retried.
#[derive(Debug)]
pub struct Retried(Vec<Key>);

impl Retried {
    /// Reads those of the day in this folder.
    ///
    /// # Errors
    /// If a file cannot be read, or is damaged.
    pub fn of(day: &Path) -> io::Result<Retried> {
        let folder = day.join(RETRIED);
        read_day(&folder, |files| Retried::read(&folder, files, &mut || Ok(())))?
    }

    fn read(folder: &Path, files: &[Entry], pace: Pace) -> io::Result<Retried> {
        let mut keys = Vec::new();
        for file in files.iter().filter(|file| file.kind != Kind::Foreign) {
            let reader = Reader::open(&folder.join(&file.name))?;
            for group in 0..reader.groups() {
                keys.extend(reader.keys(group)?);
                pace()?;
            }
        }
        keys.sort_unstable();
        Ok(Retried(keys))
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the row with these values is one of them.
    pub fn contains(&self, job: i64, ended_ms: i64, attempt: i64) -> bool {
        self.has(&key(job, ended_ms, attempt, 0))
    }

    fn has(&self, key: &Key) -> bool {
        self.0.binary_search(key).is_ok()
    }

    /// Whether a file has any of them. `times` are those of their ends, in order.
    fn are_in(&self, path: &Path, times: &[i64], pace: Pace) -> io::Result<bool> {
        // Most files have only other times, which their footers show.
        let spans = file::ends_of_groups(path)?.into_iter().enumerate();
        let mut groups = spans
            .filter(|(_, span)| {
                times.get(times.partition_point(|ms| ms < span.start())).is_some_and(|ms| ms <= span.end())
            })
            .peekable();
        if groups.peek().is_none() {
            return Ok(false);
        }
        let reader = Reader::open(path)?;
        for (group, _) in groups {
            if reader.keys(group)?.iter().any(|key| self.has(key)) {
                return Ok(true);
            }
            pace()?;
        }
        Ok(false)
    }
}

/// Replaces those of a day's files that have rows of retried jobs. Returns their number.
///
/// # Errors
/// Of the kind [`io::ErrorKind::NotFound`] if another node got in the way; others if a file is damaged, or the folder
/// cannot be used. No row is lost by that, and the next call does what is left.
pub fn remove_retried(day: &Path, node: u32, pace: Pace) -> io::Result<usize> {
    let (folder, record) = (day.join(RETRIED), day.join(RETRIED).join(REMOVED));
    let mut files = Listing::of(&folder)?.files;
    let names: String = files.iter().flat_map(|file| [&file.name, "\n"]).collect();
    let done = match std::fs::read_to_string(&record) {
        Err(error) if is_gone(&error) || files.is_empty() => String::new(),
        read => read.map_err(at(&record))?,
    };
    let done: HashSet<&str> = done.lines().collect();
    // The file of a shard keeps its name when it gets more rows.
    files.retain(|file| matches!(file.kind, Kind::Shard(_)) || !done.contains(&*file.name));
    if files.is_empty() {
        return Ok(0);
    }
    let drafts = write_without(day, node, &Retried::read(&folder, &files, pace)?, pace)?;
    let count = drafts.len();
    let published = publish(day, drafts);
    finish_merge(day)?;
    published?;
    draft::remove(&folder, [&REMOVED.to_owned()])?;
    match access::create_file(&record) {
        // Another node has done the same.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        file => file?.write_all(names.as_bytes()).map_err(at(&record))?,
    }
    Ok(count)
}

/// Writes a draft without these rows for each file that has any.
fn write_without(day: &Path, node: u32, retried: &Retried, pace: Pace) -> io::Result<Vec<(Entry, Draft)>> {
    // A writer that has not seen these rows yet must publish its file before the listing, or never.
    draft::wait_for_claims(day)?;
    draft::remove_claims(day, "")?;
    let mut times: Vec<i64> = retried.0.iter().map(|key| key.1).collect();
    times.sort_unstable();
    let mut drafts = Vec::new();
    for file in Listing::of(day)?.files.into_iter().filter(|file| file.kind != Kind::Foreign) {
        let path = day.join(&file.name);
        if retried.are_in(&path, &times, pace)? {
            let (draft, mut writer) = Draft::create(day, node)?;
            writer.copy_if(&path, |row| !retried.has(&row.key()), pace)?;
            writer.finish(pace)?;
            drafts.push((file, draft));
        }
    }
    Ok(drafts)
}

/// Puts each draft in the place of its file.
fn publish(day: &Path, drafts: Vec<(Entry, Draft)>) -> io::Result<()> {
    let mut replacement = Replacement::in_day(day);
    for (file, mut draft) in drafts {
        if !draft.claim()?.files.contains(&file) {
            let why = "another node has replaced the file";
            return Err(at(&day.join(&file.name))(io::Error::new(io::ErrorKind::NotFound, why)));
        }
        match file.kind {
            // Only a copy to a bucket adds to these, in a folder of its own.
            Kind::Shard(_) => draft.publish(&file.name)?,
            _ => replacement.publish(draft, &file.next_name())?,
        }
    }
    Ok(())
}
