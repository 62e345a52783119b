//! Finds the files that a task reads.

use crate::error::{Error, IoContext as _, Result, blocking, refuse};
use crate::location::{Input, Location};
use crate::split::SplitRule;
use crate::storage;
use crate::text::decode_text;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Maximum number of input files of a task. Their manifest takes about 10 bytes a file.
const INPUTS_MAX: usize = 10_000_000;
/// Maximum number of threads that look at files. A shared file system takes a millisecond to answer, but answers many
/// requests at a time.
const THREADS_MAX: usize = 32;

/// All files that these words name, each once, sorted by name. A word is the [`Location`] of a file, of a folder
/// without its subfolders, of a pattern or of a dataset, or `@FILE` for a list with such a location on each line.
///
/// # Errors
/// If a location cannot be read or has no files, or if there are more than ten million files.
pub async fn find(words: &[impl AsRef<str>]) -> Result<Vec<Input>> {
    search(words, SplitRule::default(), false).await
}

/// Like [`find`]. If the rule counts events, a location may end with `^EVENTS`. `may_be_empty`: a folder, pattern or
/// dataset may have no files for now.
pub(crate) async fn search(words: &[impl AsRef<str>], rule: SplitRule, may_be_empty: bool) -> Result<Vec<Input>> {
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    let mut found = Vec::new();
    for word in &words {
        found.extend(match word.strip_prefix('@') {
            Some(list) => {
                let lines = lines(list).await.map_err(|error| error.during(format!("cannot read the list {list}")))?;
                find_counted(&lines, rule, may_be_empty)
                    .await
                    .map_err(|error| error.during(format!("in the list {list}")))?
            }
            None => find_counted(&[(*word).to_owned()], rule, may_be_empty).await?,
        });
    }
    found.sort();
    if let Some(pair) = found.windows(2).find(|pair| pair[0].path == pair[1].path && pair[0].events != pair[1].events) {
        refuse!("{} is named twice, with different numbers of events", pair[0].path);
    }
    found.dedup_by(|one, other| one.path == other.path);
    drop_other_names(&mut found);
    match found.len() {
        0 if !may_be_empty => refuse!("{} has no files; `DIR/**/*` also finds those in subfolders", words.join(" ")),
        files if files > INPUTS_MAX => refuse!("{files} input files are too many: the maximum is {INPUTS_MAX}"),
        _ => Ok(found),
    }
}

/// Keeps one name of each file, if links or `..` lead to it in several ways: the first that is not a link.
fn drop_other_names(found: &mut Vec<Input>) {
    let key = |at: &usize| (found[*at].stamp.place, found[*at].bytes, found[*at].stamp.modified_ms);
    let mut order: Vec<usize> = (0..found.len()).filter(|&at| found[at].stamp.place.1 != 0).collect();
    order.sort_by_key(key);
    let mut others = BTreeSet::new();
    for names in order.chunk_by(|one, other| key(one) == key(other)).filter(|names| names.len() > 1) {
        let kept = *names.iter().find(|&&at| !Path::new(&found[at].path).is_symlink()).unwrap_or(&names[0]);
        for &at in names.iter().filter(|&&at| at != kept) {
            tracing::warn!("{} is the same file as {}, and is read once", found[at].path, found[kept].path);
            others.insert(at);
        }
    }
    let mut positions = 0..;
    found.retain(|_| positions.next().is_some_and(|at| !others.contains(&at)));
}

/// A word for [`find`] that means the same in every working directory.
pub(crate) fn absolute(word: &str) -> Result<String> {
    match word.strip_prefix('@') {
        Some(list) => Ok(format!("@{}", list.parse::<Location>()?)),
        None => word.parse::<Location>().map(String::from),
    }
}

/// The lines of a list that are not empty.
pub(crate) async fn lines(list: &str) -> Result<Vec<String>> {
    let text = decode_text(&tokio::fs::read(list).await.context(|| "the file cannot be opened")?)?;
    Ok(text.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect())
}

/// Gives the files the numbers of events that follow their locations.
async fn find_counted(locations: &[String], rule: SplitRule, may_be_empty: bool) -> Result<Vec<Input>> {
    if rule.events == 0 {
        return find_all(locations, may_be_empty).await;
    }
    let mut by_events: BTreeMap<Option<u64>, Vec<String>> = BTreeMap::new();
    for text in locations {
        let counted =
            text.rsplit_once('^').and_then(|(file, events)| Some((file.trim_end(), events.trim().parse().ok()?)));
        let (file, events) = counted.map_or((&**text, None), |(file, events)| (file, Some(events)));
        by_events.entry(events).or_default().push(file.to_owned());
    }
    let mut found = Vec::new();
    for (events, locations) in by_events {
        found.extend(find_all(&locations, may_be_empty).await?.into_iter().map(|input| Input { events, ..input }));
    }
    Ok(found)
}

async fn find_all(locations: &[String], may_be_empty: bool) -> Result<Vec<Input>> {
    let (mut paths, mut found) = (Vec::new(), Vec::new());
    for text in locations {
        match text.parse()? {
            Location::Path(path) => paths.push(path),
            remote => match storage::list(&remote).await? {
                files if files.is_empty() && !may_be_empty => refuse!("{remote} has no files"),
                files => found.extend(files),
            },
        }
    }
    blocking(move || paths.iter().try_for_each(|path| add(path, may_be_empty, &mut found)).map(|()| found)).await
}

fn add(path: &Path, may_be_empty: bool, found: &mut Vec<Input>) -> Result<()> {
    let name = text(path)?;
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => {
            let entries = fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
            add_files(entries.context(|| format!("cannot list {name}"))?, found)
        }
        Ok(metadata) => input(path, &metadata).map(|input| found.push(input)),
        Err(error) if !name.contains(['*', '?', '[']) => Err(Error::io(format!("cannot read {name}"), error)),
        Err(_) => {
            // A pattern in a folder that is away would just match nothing.
            let is_fixed = |folder: &&Path| !folder.to_string_lossy().contains(['*', '?', '[']);
            if let Some(folder) = path.ancestors().find(is_fixed).filter(|_| may_be_empty) {
                fs::read_dir(folder).context(|| format!("cannot list {}", folder.display()))?;
            }
            let before = found.len();
            let paths =
                glob::glob(name).map_err(|error| Error::Refused(format!("{name} is not a pattern: {error}")))?;
            let unreadable =
                |error: glob::GlobError| Error::io(format!("cannot list {}", error.path().display()), error.into());
            add_files(paths.map(|path| path.map_err(unreadable)).collect::<Result<_>>()?, found)?;
            if found.len() == before && !may_be_empty { refuse!("no file matches {name}") } else { Ok(()) }
        }
    }
}

/// Adds the entries of a folder or a pattern, without folders, hidden files and files that have gone meanwhile.
fn add_files(paths: Vec<PathBuf>, found: &mut Vec<Input>) -> Result<()> {
    let look = |path: &PathBuf| {
        let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        match fs::metadata(path) {
            Ok(metadata) => (metadata.is_file() && !is_hidden).then(|| input(path, &metadata)).transpose(),
            Err(error) if is_hidden || error.kind() == ErrorKind::NotFound || path.is_symlink() => Ok(None),
            Err(error) => Err(Error::io(format!("cannot read {}", path.display()), error)),
        }
    };
    found.extend(in_parallel(&paths, look)?);
    Ok(())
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

fn input(path: &Path, metadata: &Metadata) -> Result<Input> {
    Ok(Input::new(text(path)?, 0).renewed(metadata))
}

fn text(path: &Path) -> Result<&str> {
    match path.to_str() {
        Some(text) if !text.contains(['\n', '\0']) => Ok(text),
        _ => refuse!("the name {path:?} is not UTF-8, or has a line break: rename the file"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn names(words: &[String]) -> Vec<String> {
        let found = find(words).await.unwrap();
        found.iter().map(|input| input.path.rsplit('/').next().unwrap().to_owned()).collect()
    }

    #[tokio::test]
    async fn folders_patterns_and_lists_are_found() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
        for name in ["b.root", "a.root", "notes [1].txt", ".hidden"] {
            fs::write(at(name), name).unwrap();
        }
        fs::create_dir(at("sub")).unwrap();
        fs::write(at("sub/c.root"), "").unwrap();
        assert_eq!(names(&[at("")]).await, ["a.root", "b.root", "notes [1].txt"]);
        assert_eq!(names(&[format!("file:{}", at("*.root"))]).await, ["a.root", "b.root"]);
        assert_eq!(names(&[format!("file://{}", at("**/*.root")), at("a.root")]).await, ["a.root", "b.root", "c.root"]);
        assert_eq!(names(&[at("notes [1].txt")]).await, ["notes [1].txt"]);

        std::os::unix::fs::symlink(at("b.root"), at("sub/a link")).unwrap();
        assert_eq!(names(&[at("sub/a link"), at("b.root"), at("sub/../b.root")]).await, ["b.root"]);

        let list = format!("{}\r\n\r\n  {}\r\n", at("b.root"), at("a.root"));
        let wide: Vec<u8> = "\u{feff}".encode_utf16().chain(list.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        for text in [list.clone().into_bytes(), format!("\u{feff}{list}").into_bytes(), wide] {
            fs::write(at("list"), text).unwrap();
            assert_eq!(names(&[format!("@{}", at("list"))]).await, ["a.root", "b.root"]);
        }
        assert_eq!(search(&[at("*.txt2")], SplitRule::default(), true).await.unwrap(), []);
        assert!(search(&[at("away/*.root")], SplitRule::default(), true).await.is_err());
        for (word, why) in
            [(at("c.root"), "cannot read"), (at("*.txt2"), "no file matches"), ("gsiftp://x".into(), "not in gsiftp:")]
        {
            let error = find(&[&word]).await.unwrap_err().to_string();
            assert!(error.contains(why), "{word}: {error}");
        }
    }
}
