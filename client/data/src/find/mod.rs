//! Finds the files that a task reads.

mod left_out;
mod pattern;
mod walk;

pub(crate) use left_out::LeftOut;
pub(crate) use pattern::{is_pattern, pattern};

use crate::error::{IoContext as _, Result, blocking, refuse};
use crate::location::{Input, Location};
use crate::split::SplitRule;
use crate::storage::{self, Patience, rucio};
use crate::text::decode_text;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::io::AsyncReadExt as _;

/// Maximum number of input files of a task. Their manifest takes about 10 bytes a file.
const INPUTS_MAX: usize = 10_000_000;
/// Maximum size of a list, which is enough for that many names of 200 bytes.
const LIST_BYTES_MAX: u64 = 2 << 30;
/// Maximum number of threads that look at files. A shared file system takes a millisecond to answer, but answers many
/// requests at a time.
const THREADS_MAX: usize = 32;
/// Maximum number of locations that a server is asked for at a time.
const CALLS_MAX: usize = 16;

/// All files that these words name, each once. A word is the [`Location`] of a file, of a folder without its
/// subfolders, of a pattern or of a dataset, or `@FILE` for a list with such a location on each line. Words and lines
/// keep their order, and the files of one location are sorted by path. What is left out is named in a warning.
///
/// # Errors
/// If a location has no files, if it or a link in it cannot be read, or if there are more than ten million files.
pub async fn find(words: &[impl AsRef<str>]) -> Result<Vec<Input>> {
    search(words, SplitRule::default(), false).await
}

/// What a location stands for.
enum Found {
    File(Input),
    /// The files of a folder, pattern or dataset, and the positions of those that get a job of their own.
    Sample(Vec<Input>, Vec<usize>),
}

/// Like [`find`]. If the rule counts events, a location may end with `^EVENTS`. `may_be_empty`: a folder, pattern or
/// dataset may have no files for now.
pub(crate) async fn search(words: &[impl AsRef<str>], rule: SplitRule, may_be_empty: bool) -> Result<Vec<Input>> {
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    let (mut found, left) = (Vec::new(), Arc::new(LeftOut::default()));
    for part in words.chunk_by(|one, next| !one.starts_with('@') && !next.starts_with('@')) {
        match part[0].strip_prefix('@') {
            Some(list) => {
                let lines = lines(list).await.map_err(|error| error.during(format!("cannot read the list {list}")))?;
                if lines.is_empty() && !may_be_empty {
                    refuse!("the file list {list} is empty");
                }
                let added = add_all(&lines, rule, may_be_empty, &left, &mut found).await;
                added.map_err(|error| error.during(format!("in the list {list}")))?;
            }
            None => add_all(part, rule, may_be_empty, &left, &mut found).await?,
        }
    }
    drop_other_names(&mut found, &left)?;
    left.warn();
    match found.len() {
        0 if !may_be_empty => refuse!("no input files were specified"),
        files if files > INPUTS_MAX => refuse!("too many input files ({files}): the maximum is {INPUTS_MAX}"),
        _ => Ok(found),
    }
}

/// Adds the files of these locations in their order. Single files that follow each other are one sample.
async fn add_all(
    texts: &[impl AsRef<str>],
    rule: SplitRule,
    may_be_empty: bool,
    left: &Arc<LeftOut>,
    all: &mut Vec<Input>,
) -> Result<()> {
    let (mut paths, mut remote, mut order) = (Vec::new(), Vec::new(), Vec::new());
    for text in texts.iter().map(AsRef::as_ref) {
        let counted =
            text.rsplit_once('^').and_then(|(file, events)| Some((file.trim_end(), events.trim().parse().ok()?)));
        let (text, events) =
            counted.filter(|_| rule.events > 0).map_or((text, None), |(file, events)| (file, Some(events)));
        let location = text.parse()?;
        order.push((matches!(location, Location::Path(_)), events));
        match location {
            Location::Path(path) => paths.push(path),
            location => remote.push(location),
        }
    }
    let remote = stream::iter(remote).map(|location| at_server(location, may_be_empty, left.clone()));
    let mut remote = remote.buffered(CALLS_MAX).try_collect::<Vec<_>>().await?.into_iter();
    let left = left.clone();
    let look = move |path: &PathBuf| walk::find(path, may_be_empty, &left).map(Some);
    let mut local = blocking(move || in_parallel(&paths, look)).await?.into_iter();
    let mut follows_file = false;
    for (is_local, events) in order {
        let sample = all.last().map_or(0, |last| last.sample + 1);
        match if is_local { local.next() } else { remote.next() } {
            Some(Found::File(file)) => {
                let sample = sample - u32::from(std::mem::replace(&mut follows_file, true));
                all.push(Input { events, sample, ..file });
            }
            Some(Found::Sample(files, alone)) => {
                follows_file = false;
                all.extend(files.into_iter().enumerate().map(|(at, file)| {
                    let passed = alone.partition_point(|&one| one < at) + alone.partition_point(|&one| one <= at);
                    Input { events, sample: sample + passed as u32, ..file }
                }));
            }
            None => {}
        }
    }
    Ok(())
}

async fn at_server(location: Location, may_be_empty: bool, left: Arc<LeftOut>) -> Result<Found> {
    let mut files = storage::list(&location).await?;
    match &files[..] {
        [] if !may_be_empty => refuse!("{location} contains no files"),
        [file] if file.path == location.to_string() => Ok(Found::File(files.remove(0))),
        _ if may_be_empty || !matches!(location, Location::Rucio { .. }) => Ok(Found::Sample(files, Vec::new())),
        _ => {
            // They must not take other files with them when their jobs fail.
            let lost = Patience::brief().retry(|| rucio::lost(&location, &files)).await?;
            lost.iter().for_each(|&at| left.lost(&files[at].path));
            Ok(Found::Sample(files, lost))
        }
    }
}

/// Keeps one name of each file, if it is named again, or links or `..` lead to it: the first that is not a link.
fn drop_other_names(found: &mut Vec<Input>, left: &LeftOut) -> Result<()> {
    // Some file systems give several files the same inode.
    let key = |at: &usize| match &found[*at] {
        Input { stamp, bytes, .. } if stamp.place.1 != 0 => (stamp.place, *bytes, stamp.modified_ms, ""),
        Input { path, .. } => ((0, 0), 0, 0, path.as_str()),
    };
    let mut order: Vec<usize> = (0..found.len()).collect();
    order.sort_by_key(key);
    let mut others = HashMap::new();
    for names in order.chunk_by(|one, other| key(one) == key(other)).filter(|names| names.len() > 1) {
        let kept = *names.iter().find(|&&at| !Path::new(&found[at].path).is_symlink()).unwrap_or(&names[0]);
        others.extend(names.iter().filter(|&&at| at != kept).map(|&at| (at, kept)));
    }
    for (other, kept) in (0..found.len()).filter_map(|at| Some((&found[at], &found[*others.get(&at)?]))) {
        if other.events != kept.events {
            refuse!("{} is listed twice with different numbers of events", kept.path);
        }
        left.again(&other.path, &kept.path);
    }
    let mut positions = 0..;
    found.retain(|_| positions.next().is_some_and(|at| !others.contains_key(&at)));
    Ok(())
}

/// A word for [`find`] that means the same in every working directory.
pub(crate) fn absolute(word: &str) -> Result<String> {
    match word.strip_prefix('@') {
        Some(list) => Ok(format!("@{}", list.parse::<Location>()?)),
        None => word.parse::<Location>().map(String::from),
    }
}

/// The locations in a list, without empty lines and comments, and without the spaces and quotes around them, unless a
/// file has these in its name.
pub(crate) async fn lines(list: &str) -> Result<Vec<String>> {
    let failed = || "the file cannot be opened";
    let (file, mut bytes) = (tokio::fs::File::open(list).await.context(failed)?, Vec::new());
    // A pipe has no size.
    if file.metadata().await.context(failed)?.len() > LIST_BYTES_MAX
        || file.take(LIST_BYTES_MAX + 1).read_to_end(&mut bytes).await.context(failed)? as u64 > LIST_BYTES_MAX
    {
        refuse!(
            "it exceeds {} GiB: check that it is a list of names, or split it into several lists",
            LIST_BYTES_MAX >> 30
        );
    }
    let text = decode_text(&bytes)?;
    let location = |line: &str| {
        let name = line.trim();
        let name = ['"', '\''].iter().find_map(|&quote| name.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(name);
        let is_comment = line.trim_start().starts_with('#');
        match (name != line || is_comment) && Path::new(line).symlink_metadata().is_ok() {
            true => Some(line.to_owned()),
            false => (!name.is_empty() && !is_comment).then(|| name.to_owned()),
        }
    };
    blocking(move || Ok(text.split(['\n', '\r']).filter_map(location).collect())).await
}

/// Looks at many files at a time. Returns what `look` has found, in the order of the files.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    files: &[T],
    look: impl Fn(&T) -> Result<Option<R>> + Sync,
) -> Result<Vec<R>> {
    let look = |part: &[T]| part.iter().filter_map(|file| look(file).transpose()).collect::<Result<Vec<R>>>();
    if files.len() <= THREADS_MAX {
        return look(files);
    }
    std::thread::scope(|scope| {
        let parts = files.chunks(files.len().div_ceil(THREADS_MAX).max(THREADS_MAX));
        let threads: Vec<_> = parts.map(|part| scope.spawn(|| look(part))).collect();
        let mut found = Vec::new();
        for thread in threads {
            found.extend(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(found)
    })
}

#[cfg(test)]
mod tests;
