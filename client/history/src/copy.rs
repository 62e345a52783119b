//! Adds a folder's jobs and attempts to a bucket.
//!
//! Rows are copied, not files: the folders of several nodes overlap, one that was begun anew has less than the bucket,
//! and a bucket cannot replace parts by a merged file in one step. So it has a file for each day and shard, which is
//! only ever replaced by one with more rows, or without those of retried jobs. A day's jobs and its retried jobs are
//! copied together.

use crate::error::{Error, Result};
use crate::files::{self, blocking};
use crate::mirror::{Objects, Remote};
use crate::time::unix_ms;
use moso_parquet::{Day, Entry, Kind, Layout, Listing, Reader, remove_retried};
use moso_proto::history::RETRIED;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The object that says which days need not be compared again. Without it, a copy only takes longer.
const COMPARED: &str = ".compared";
/// Maximum rows in memory: about 200 MB.
const ROWS_AT_ONCE: usize = 500_000;
/// Maximum attempts at a day that others write too.
const ATTEMPTS: u32 = 5;

/// A day's files in a folder, with their sizes and when they were written, Unix ms.
type Files = Vec<(Entry, u64, i64)>;

/// Returns the number of objects written. A day that fails does not hold up the others.
pub async fn run(folder: &Path, remote: &Remote) -> Result<usize> {
    let days = files::folders(folder, 0)?;
    let (all, scratch) = (remote.objects(0).await?, files::temporary()?);
    let known = read_compared(remote, scratch.path()).await?;
    // Lines are a digest of a day in the bucket, and one of a folder's day of which that has all rows.
    let there: BTreeSet<_> = all.keys().filter_map(|name| Some(day_of(name.rsplit_once('/')?.0))).collect();
    let there: BTreeSet<_> = there.into_iter().map(|day| digest_of(&of_day(&all, day))).collect();
    let is_current = |line: &&String| line.split_once(' ').is_some_and(|(day, _)| there.contains(day));
    let mut compared: BTreeSet<String> = known.iter().filter(is_current).cloned().collect();
    let (mut written, mut failure) = (0, None);
    for name in days.into_iter().filter(|name| day_of(name) == name) {
        let (objects, day) = (of_day(&all, &name), folder.join(&name));
        let files = [list(&day)?, list(&day.join(RETRIED))?].concat();
        let sizes: Vec<_> = files.iter().map(|(file, bytes, _)| (&file.name, bytes)).collect();
        let line = format!("{} {}", digest_of(&objects), digest(&sizes));
        if files.is_empty() || compared.contains(&line) {
            continue;
        }
        match copy_day(folder, &name, remote).await {
            // Only now: after a write, it is not known whether another copy has overwritten it.
            Ok(0) => drop(compared.insert(line)),
            Ok(objects) => written += objects,
            Err(error @ Error::Storage(_)) => return Err(error),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    if !compared.is_subset(&known) {
        let lines: String = compared.into_iter().map(|line| line + "\n").collect();
        std::fs::write(scratch.path().join(COMPARED), lines).map_err(Error::io(scratch.path().display()))?;
        remote.put(COMPARED, scratch.path()).await?;
    }
    failure.map_or(Ok(written), Err)
}

async fn read_compared(remote: &Remote, scratch: &Path) -> Result<BTreeSet<String>> {
    if !remote.list(COMPARED, "").await?.contains_key(COMPARED) {
        return Ok(BTreeSet::new());
    }
    remote.fetch(COMPARED, scratch).await?;
    let text = std::fs::read(scratch.join(COMPARED)).map_err(Error::io(scratch.display()))?;
    Ok(String::from_utf8_lossy(&text).lines().map(str::to_owned).collect())
}

/// The folder with which this one is copied.
fn day_of(folder: &str) -> &str {
    folder.strip_suffix(RETRIED).map_or(folder, |day| day.trim_end_matches('/'))
}

fn of_day(all: &Objects, day: &str) -> Objects {
    // In ASCII, 0 follows the slash.
    let below = all.range(format!("{day}/")..format!("{day}0"));
    below
        .filter(|(name, _)| name.rsplit_once('/').is_some_and(|(folder, _)| day_of(folder) == day))
        .map(|(name, object)| (name.clone(), object.clone()))
        .collect()
}

/// Another build may compute another one, and then compares each day once more.
fn digest(value: &impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

fn digest_of(objects: &Objects) -> String {
    digest(&objects.iter().map(|(name, object)| (name, object.bytes, &object.e_tag)).collect::<Vec<_>>())
}

fn list(day: &Path) -> Result<Files> {
    let describe = |file: &Entry| {
        let path = day.join(&file.name);
        let found =
            path.metadata().and_then(|found| Ok((file.clone(), found.len(), unix_ms(found.modified()?) as i64)));
        found.map_err(Error::io(path.display()))
    };
    files::read_day(day, |files| files.iter().map(describe).collect())
}

/// Whether the file has been copied as it is.
fn is_there(objects: &Objects, day: &str, (file, bytes, written_ms): &(Entry, u64, i64)) -> bool {
    let object = objects.get(&format!("{day}/{}", file.name));
    object.is_some_and(|object| object.bytes == *bytes && object.written_ms >= *written_ms)
}

async fn copy_day(folder: &Path, name: &str, remote: &Remote) -> Result<usize> {
    let (day, start) = (&folder.join(name), format!("{name}/"));
    for _ in 0..ATTEMPTS {
        let (objects, scratch) = (of_day(&remote.list(&start, "").await?, name), files::temporary()?);
        for object in objects.keys() {
            remote.fetch(object, scratch.path()).await?;
        }
        let (from, to) = (day.to_owned(), scratch.path().join(name));
        let changed = blocking(move || {
            let retried = add_rows(&from.join(RETRIED), &to.join(RETRIED))?;
            let retried = retried.into_iter().map(|file| format!("{RETRIED}/{file}"));
            Ok(retried.chain(add_rows(&from, &to)?).collect::<Vec<_>>())
        });
        let changed = changed.await?;
        if !changed.is_empty() && of_day(&remote.list(&start, "").await?, name) != objects {
            continue;
        }
        for file in &changed {
            remote.put(&format!("{start}{file}"), scratch.path()).await?;
        }
        // Files that others have put into the folder may have any columns.
        let mut foreign = list(day)?;
        foreign.retain(|file| file.0.kind == Kind::Foreign && !is_there(&objects, name, file));
        for (file, ..) in &foreign {
            remote.put(&format!("{start}{}", file.name), folder).await?;
        }
        return Ok(changed.len() + foreign.len());
    }
    let why = format!(
        "gave up after {ATTEMPTS} attempts because another process kept changing the file: copy \
     to this bucket less often"
    );
    Err(Error::Io { what: format!("{name} in the bucket"), error: io::Error::other(why) })
}

/// Adds the rows of one day's folder to another, and removes those of retried jobs there. Returns the names of the
/// files that have changed.
fn add_rows(from: &Path, to: &Path) -> Result<Vec<String>> {
    let stamps = || -> io::Result<BTreeMap<String, (u64, u64)>> {
        let stamp = |file: Entry| to.join(&file.name).metadata().map(|found| (file.name, (found.ino(), found.len())));
        Listing::of(to)?.files.into_iter().map(stamp).collect()
    };
    let (before, mut target) = (stamps().map_err(Error::of_files)?, Day::new(to.to_owned(), 0));
    let mut add = |files: &[Entry]| {
        let (mut rows, pace) = (Vec::new(), &mut || Ok(()));
        for file in files.iter().filter(|file| file.kind != Kind::Foreign) {
            let reader = Reader::open(&from.join(&file.name))?;
            for group in 0..reader.groups() {
                rows.extend(reader.rows(group, pace)?);
                if rows.len() >= ROWS_AT_ONCE {
                    target.add(&mut rows, Layout::Shards, pace)?;
                }
            }
        }
        target.add(&mut rows, Layout::Shards, pace)
    };
    files::read_day(from, |files| add(files).map_err(Error::of_files))?;
    // A bucket can replace a file only under its own name. A revision beside it would double all its rows.
    let keeps_name = |file: &Entry| matches!(file.kind, Kind::Shard(_) | Kind::Foreign);
    if Listing::of(to).map_err(Error::of_files)?.files.iter().all(keeps_name) {
        remove_retried(to, 0, &mut || Ok(())).map_err(Error::of_files)?;
    }
    let after = stamps().map_err(Error::of_files)?.into_iter();
    Ok(after.filter(|(name, stamp)| before.get(name) != Some(stamp)).map(|(name, _)| name).collect())
}
