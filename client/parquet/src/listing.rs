//! The names of a day's files, and which of them count.

use crate::error::at;
use crate::row::Table;
use moso_proto::history::{self, DAY_PREFIX, EXTENSION, day_folder};
use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};

/// Maximum attempts to read a day. Only a file that is replaced meanwhile spoils one.
const ATTEMPTS: u32 = 8;
const MARKER_PREFIX: &str = "merging-";

/// What a file's name says about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Kind {
    /// The file of this shard.
    Shard(u16),
    /// It has the rows of the parts from the first number to the second.
    Merged(u64, u64),
    /// The part with this number.
    Part(u64),
    /// Somebody else has put it there. Nodes leave it alone, and queries read it only in a day that has no other kind.
    Foreign,
}

impl Kind {
    fn of(stem: &str) -> Option<Kind> {
        let (stem, revision) = revision(stem);
        let kind = match stem.split('-').collect::<Vec<_>>()[..] {
            ["shard", shard] if revision == 0 => {
                Kind::Shard(shard.parse().ok().filter(|number: &u16| number.to_string() == shard)?)
            }
            ["merged", first, last] => Kind::Merged(number(first)?, number(last)?),
            ["part", part, tag] if is_tag(tag) => Kind::Part(number(part)?),
            _ => return None,
        };
        Some(kind)
    }
}

/// Splits a name without its extension into that of the first file, and how often that file has been replaced.
fn revision(stem: &str) -> (&str, u32) {
    let split = stem.rsplit_once("-r").and_then(|(first, number)| Some((first, number.parse().ok()?)));
    split.filter(|(_, number)| (1..u32::MAX).contains(number)).unwrap_or((stem, 0))
}

fn number(text: &str) -> Option<u64> {
    text.parse::<u32>().ok().filter(|_| text.len() >= 6).map(u64::from)
}

fn is_tag(text: &str) -> bool {
    text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub(crate) fn part_name(day: &Path, number: u64, tag: &str) -> String {
    format!("part-{number:06}-{tag}.{}", Table::of(day).extension())
}

pub(crate) fn merged_name(day: &Path, first: u64, last: u64) -> String {
    format!("merged-{first:06}-{last:06}.{}", Table::of(day).extension())
}

pub(crate) fn marker_name(day: &Path, tag: &str) -> String {
    format!("{MARKER_PREFIX}{tag}.{}", Table::of(day).extension())
}

/// A file with rows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Entry {
    /// What it is.
    pub kind: Kind,
    /// Its name in the day's folder.
    pub name: String,
}

impl Entry {
    fn revision(&self) -> (&str, u32) {
        let stem = self.name.rsplit_once('.').map_or(&*self.name, |(stem, _)| stem);
        if self.kind == Kind::Foreign { (&self.name, 0) } else { revision(stem) }
    }

    /// The name of the file of jobs that replaces this one.
    pub(crate) fn next_name(&self) -> String {
        let (first, revision) = self.revision();
        format!("{first}-r{}.{EXTENSION}", revision + 1)
    }
}

/// What is in a day's folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing {
    /// The files that together have each row once, parts in the order of their numbers.
    pub files: Vec<Entry>,
    /// Parts whose rows are in a merged file, and files that have a later revision.
    pub(crate) replaced: Vec<String>,
    pub(crate) markers: Vec<String>,
    /// Files that have no name yet.
    pub(crate) drafts: Vec<String>,
}

impl Listing {
    /// Lists a day. One that is not there has no files: old days may be deleted at any time.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub fn of(day: &Path) -> io::Result<Listing> {
        // A folder is not read at one moment: a list may miss both a new file and some that it replaces. But the file is
        // there before they go, so the next list has it.
        let mut listing = Listing::once(day)?;
        loop {
            let next = Listing::once(day)?;
            if next.successors().eq(listing.successors()) {
                return Ok(listing);
            }
            listing = next;
        }
    }

    pub(crate) fn once(day: &Path) -> io::Result<Listing> {
        let names = match names(day) {
            Err(error) if is_gone(&error) || error.kind() == io::ErrorKind::NotADirectory => Vec::new(),
            names => names.map_err(at(day))?,
        };
        let (mut listing, own) = (Listing::default(), Table::of(day).extension());
        let is_parquet = |end: &str| end == own || end == EXTENSION;
        for name in names {
            match name.rsplit_once('.') {
                Some((stem, end)) if is_parquet(end) && stem.strip_prefix(MARKER_PREFIX).is_some_and(is_tag) => {
                    listing.markers.push(name);
                }
                // Such as the `._` files of macOS.
                Some((stem, end)) if is_parquet(end) && !stem.starts_with('.') => {
                    listing.files.push(Entry { kind: Kind::of(stem).unwrap_or(Kind::Foreign), name });
                }
                Some((_, end)) if name.starts_with('.') && (end == "claim" || end.starts_with("unfinished-")) => {
                    listing.drafts.push(name);
                }
                _ => {}
            }
        }
        let merged: Vec<_> = listing.merged().collect();
        let mut latest: HashMap<String, u32> = HashMap::new();
        for (first, revision) in listing.successors().map(Entry::revision) {
            let known = latest.entry(first.to_owned()).or_default();
            *known = revision.max(*known);
        }
        let is_outdated = |(first, revision): (&str, u32)| latest.get(first).is_some_and(|latest| *latest > revision);
        let replaced = listing.files.extract_if(.., |file| is_in(&merged, file.kind) || is_outdated(file.revision()));
        listing.replaced = replaced.map(|file| file.name).collect();
        listing.files.sort_unstable();
        Ok(listing)
    }

    fn merged(&self) -> impl Iterator<Item = (u64, u64)> {
        self.files.iter().filter_map(|file| if let Kind::Merged(a, b) = file.kind { Some((a, b)) } else { None })
    }

    /// The files that have replaced others.
    fn successors(&self) -> impl Iterator<Item = &Entry> {
        self.files.iter().filter(|file| matches!(file.kind, Kind::Merged(..)) || file.revision().1 > 0)
    }

    /// Whether a merged file or a later revision has taken this file's place.
    pub(crate) fn has_replaced(&self, file: &Entry) -> bool {
        let (first, revision) = file.revision();
        is_in(&self.merged().collect::<Vec<_>>(), file.kind)
            || self.successors().map(Entry::revision).any(|later| later.0 == first && later.1 > revision)
    }

    /// The parts that are not merged, with their numbers.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (u64, &str)> {
        self.files.iter().filter_map(|file| if let Kind::Part(n) = file.kind { Some((n, &*file.name)) } else { None })
    }

    /// The file of a shard. One that exists keeps its name, because a bucket cannot rename it.
    pub(crate) fn of_shard(&self, day: &Path, shard: u16) -> Entry {
        let new = || Entry { kind: Kind::Shard(shard), name: format!("shard-{shard}.{}", Table::of(day).extension()) };
        self.files.iter().find(|file| file.kind == Kind::Shard(shard)).cloned().unwrap_or_else(new)
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.parts().map(|(number, _)| number).chain(self.merged().map(|(_, last)| last)).max().unwrap_or(0) + 1
    }

    /// Whether [`merge`](crate::merge) would leave fewer files.
    pub fn can_be_merged(&self) -> bool {
        self.parts().nth(1).is_some()
    }

    /// Whether files are being replaced, or that was cut off.
    pub fn is_being_replaced(&self) -> bool {
        !self.markers.is_empty()
    }

    /// The names of the files that are being written, or whose writers were killed.
    pub fn drafts(&self) -> &[String] {
        &self.drafts
    }
}

fn is_in(merged: &[(u64, u64)], kind: Kind) -> bool {
    matches!(kind, Kind::Part(number) if merged.iter().any(|&(first, last)| (first..=last).contains(&number)))
}

fn names(folder: &Path) -> io::Result<Vec<String>> {
    let names =
        folder.read_dir()?.filter_map(|entry| entry.map(|entry| entry.file_name().into_string().ok()).transpose());
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort_unstable();
    Ok(names)
}

/// NFS has an error of its own for a file that another machine has removed.
pub(crate) fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::StaleNetworkFileHandle)
}

/// The folders of the day of this Unix time and of all later days, in their order.
///
/// # Errors
/// If the folder cannot be read.
pub fn days(folder: &Path, from_ms: u64) -> io::Result<Vec<PathBuf>> {
    let first = day_folder(from_ms);
    // A longer name is that of a copy or an archive.
    let is_day = |name: &String| name.starts_with(DAY_PREFIX) && name.len() == first.len();
    let days = names(folder)?.into_iter().filter(|name| is_day(name) && *name >= first);
    Ok(days.map(|name| folder.join(name)).collect())
}

/// Like [`days`], each followed by the folders of its attempts and its retried jobs, which need not exist. This crate
/// takes all of them for days.
///
/// # Errors
/// If the folder cannot be read.
pub fn folders(folder: &Path, from_ms: u64) -> io::Result<Vec<PathBuf>> {
    let with_folders = |day: PathBuf| [day.clone(), day.join(history::ATTEMPTS), day.join(history::RETRIED)];
    Ok(days(folder, from_ms)?.into_iter().flat_map(with_folders).collect())
}

/// Gives the files of attempts that versions up to 0.5 have written their own extension. Other nodes may do so too.
pub(crate) fn rename_attempts(folder: &Path) -> io::Result<()> {
    for day in days(folder, 0).map_err(at(folder))? {
        let attempts = day.join(history::ATTEMPTS);
        let Listing { files, replaced, markers, .. } = Listing::once(&attempts)?;
        let own = files.into_iter().filter(|file| file.kind != Kind::Foreign).map(|file| file.name);
        // A marker must be seen before the files whose rows it guards.
        for name in markers.into_iter().chain(replaced).chain(own).filter(|name| name.ends_with(EXTENSION)) {
            let path = attempts.join(name);
            match std::fs::rename(&path, path.with_extension(history::ATTEMPTS_EXTENSION)) {
                Err(error) if is_gone(&error) => {}
                renamed => renamed.map_err(at(&path))?,
            }
        }
    }
    Ok(())
}

/// Calls `read` with a day's files. If it fails and one of them has gone meanwhile, it is called again with those that
/// are there now.
///
/// # Errors
/// The outer one if the folder cannot be read.
pub fn read_day<T, E>(day: &Path, mut read: impl FnMut(&[Entry]) -> Result<T, E>) -> io::Result<Result<T, E>> {
    let mut files = Listing::of(day)?.files;
    for _ in 1..ATTEMPTS {
        let error = match read(&files) {
            Ok(found) => return Ok(Ok(found)),
            Err(error) => error,
        };
        let now = Listing::of(day)?.files;
        if files.iter().all(|file| now.binary_search(file).is_ok()) {
            return Ok(Err(error));
        }
        files = now;
    }
    Ok(read(&files))
}
