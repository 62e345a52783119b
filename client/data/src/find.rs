//! Finds the files that a task reads.

use super::Input;
use super::place::{self, is_remote, name_of};
use anyhow::{Context, Result, bail};
use std::fs::{self, Metadata};
use std::path::{Path, PathBuf};

/// Input files of a task. Their list takes some 10 bytes a file on disk.
const INPUTS_MAX: usize = 10_000_000;
/// Threads that look at files.
const LOOKS: usize = 32;

/// All files that these words name, each once, by name: files, folders without their subfolders, patterns, and `@FILE` for a
/// list with a line for each.
pub async fn find(words: &[String]) -> Result<Vec<Input>> {
    let mut found = Vec::new();
    for word in words {
        match word.strip_prefix('@') {
            Some(list) => {
                let text = fs::read(list).with_context(|| format!("cannot read the list {list}"))?;
                for line in lines(&text).with_context(|| format!("cannot read the list {list}"))? {
                    add(&line, &mut found).await.with_context(|| format!("in the list {list}"))?;
                }
            }
            None => add(word, &mut found).await?,
        }
    }
    found.sort();
    found.dedup();
    match found.len() {
        0 => bail!("{} has no files; `DIR/**/*` also finds those in subfolders", words.join(" ")),
        files if files > INPUTS_MAX => bail!("{files} input files are too many: a task may have {INPUTS_MAX}"),
        _ => Ok(found),
    }
}

/// A text file as people save it: with a byte order mark, or in UTF-16.
pub fn decode(text: &[u8]) -> Result<String> {
    let wide = |rest: &[u8], read: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = rest.chunks_exact(2).map(|pair| read([pair[0], pair[1]])).collect();
        String::from_utf16(&units).context("it is not UTF-16, as its first bytes say")
    };
    match text {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => Ok(std::str::from_utf8(rest).context("it is not UTF-8")?.to_owned()),
    }
}

/// The lines of such a file that have text.
fn lines(text: &[u8]) -> Result<Vec<String>> {
    Ok(decode(text)?.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect())
}

async fn add(word: &str, found: &mut Vec<Input>) -> Result<()> {
    let name = name_of(word)?;
    if is_remote(&name) {
        let files = place::find(&name).await?;
        if files.is_empty() {
            bail!("{name} has no files");
        }
        found.extend(files);
        return Ok(());
    }
    let path = PathBuf::from(&name);
    match fs::metadata(&path) {
        Ok(metadata) if metadata.is_dir() => {
            let entries = fs::read_dir(&path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
            add_files(entries.with_context(|| format!("cannot list {}", path.display()))?, found)
        }
        Ok(metadata) => push(&path, &metadata, found),
        Err(error) => {
            if !name.contains(['*', '?', '[']) {
                return Err(error).with_context(|| format!("cannot read {name}"));
            }
            let before = found.len();
            let paths = glob::glob(&name).with_context(|| format!("{name} is not a pattern"))?;
            add_files(paths.collect::<Result<_, _>>()?, found)?;
            if found.len() == before { bail!("no file matches {name}") } else { Ok(()) }
        }
    }
}

/// Adds what a folder or a pattern has, without folders, hidden files and what has gone meanwhile.
fn add_files(paths: Vec<PathBuf>, found: &mut Vec<Input>) -> Result<()> {
    let look = |paths: &[PathBuf]| -> Result<Vec<Input>> {
        let mut found = Vec::with_capacity(paths.len());
        for path in paths {
            let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
            match fs::metadata(path) {
                Ok(metadata) if metadata.is_file() && !is_hidden => push(path, &metadata, &mut found)?,
                _ => {}
            }
        }
        Ok(found)
    };
    // A shared file system takes a millisecond to answer, but answers many at a time.
    let parts: Vec<Result<Vec<Input>>> = std::thread::scope(|scope| {
        let threads: Vec<_> =
            paths.chunks(paths.len().div_ceil(LOOKS).max(LOOKS)).map(|part| scope.spawn(move || look(part))).collect();
        let join = |thread: std::thread::ScopedJoinHandle<'_, _>| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        };
        threads.into_iter().map(join).collect()
    });
    for part in parts {
        found.append(&mut part?);
    }
    Ok(())
}

fn push(path: &Path, metadata: &Metadata, found: &mut Vec<Input>) -> Result<()> {
    found.push(Input { path: text(path)?.to_owned(), bytes: metadata.len() });
    Ok(())
}

fn text(path: &Path) -> Result<&str> {
    match path.to_str() {
        Some(text) if !text.contains(['\n', '\0']) => Ok(text),
        _ => bail!("the name {path:?} is not UTF-8, or has a line break: rename the file"),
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

        let list = format!("{}\r\n\r\n  {}\r\n", at("b.root"), at("a.root"));
        let wide: Vec<u8> = "\u{feff}".encode_utf16().chain(list.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        for text in [list.clone().into_bytes(), format!("\u{feff}{list}").into_bytes(), wide] {
            fs::write(at("list"), text).unwrap();
            assert_eq!(names(&[format!("@{}", at("list"))]).await, ["a.root", "b.root"]);
        }
        for (word, why) in
            [(at("c.root"), "cannot read"), (at("*.txt2"), "no file matches"), ("gsiftp://x".into(), "not in gsiftp:")]
        {
            let error = format!("{:#}", find(std::slice::from_ref(&word)).await.unwrap_err());
            assert!(error.contains(why), "{word}: {error}");
        }
    }
}
