//! Power losses for real processes. SIGKILL leaves the page cache intact, so a preloaded library records what has been
//! synced, and the rest is discarded or torn after the kill.
//!
//! The record has an entry for each file and directory, named by its inode number and time of creation. For a directory it
//! is its listing at the last sync: hard links to its files, and symbolic links to the entries of its directories. For a
//! file it is its size at the last sync, followed by the offset, length and old bytes of each overwrite since then.

use anyhow::{Context, Result, ensure};
use rand::RngExt;
use rand::rngs::StdRng;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// A disk writes this many bytes whole or not at all.
const SECTOR: usize = 512;

#[derive(Debug)]
pub(super) struct Power {
    library: PathBuf,
    /// Syncs of paths that match this pattern have no effect.
    ignored: Option<String>,
}

impl Power {
    /// Compiles the library into a directory.
    pub fn new(dir: &Path, ignored: Option<String>) -> Result<Power> {
        let (source, library) = (dir.join("record.c"), dir.join("record.so"));
        fs::write(&source, include_str!("record.c"))?;
        let compiled =
            std::process::Command::new("cc").args(["-shared", "-fPIC", "-O", "-o"]).args([&library, &source]).output();
        let compiled = compiled.context("simulating a power loss requires a C compiler (cc)")?;
        ensure!(compiled.status.success(), "cc failed: {}", String::from_utf8_lossy(&compiled.stderr));
        Ok(Power { library, ignored })
    }

    /// The environment of the node with this data directory.
    pub fn env(&self, data: &Path) -> Vec<(String, String)> {
        let paths = [("LD_PRELOAD", &*self.library), ("POWER_DATA", data), ("POWER_RECORD", &record_of(data))];
        let paths = paths.map(|(name, path)| (name.to_owned(), path.display().to_string()));
        paths.into_iter().chain(self.ignored.clone().map(|pattern| ("POWER_IGNORE".to_owned(), pattern))).collect()
    }
}

fn record_of(data: &Path) -> PathBuf {
    data.with_extension("synced")
}

/// Takes all that is in the directory of a stopped node for synced.
pub(super) fn forget(data: &Path) -> io::Result<()> {
    if record_of(data).exists() { fs::remove_dir_all(record_of(data)) } else { Ok(()) }
}

/// Leaves in the directory of a killed node what a power loss might have left.
pub(super) fn cut(data: &Path, rng: &mut StdRng) -> Result<()> {
    let (record, left) = (record_of(data), data.with_extension("left"));
    if record.join("begun").exists() {
        // A file system may also have committed all changes of directories.
        let root = if rng.random_ratio(1, 4) { data.to_owned() } else { record.join(key(data)?) };
        rebuild(&record, &root, &left, rng)
            .with_context(|| format!("cannot simulate a power loss in directory {}", data.display()))?;
        fs::remove_dir_all(data).and_then(|()| fs::rename(left, data))?;
    }
    Ok(forget(data)?)
}

fn key(path: &Path) -> io::Result<String> {
    let file = path.metadata()?;
    let born = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    Ok(format!("{}-{}", file.ino(), born.as_nanos()))
}

fn rebuild(record: &Path, listing: &Path, to: &Path, rng: &mut StdRng) -> io::Result<()> {
    fs::create_dir(to)?;
    // A directory that was never synced has no listing.
    for entry in fs::read_dir(listing).into_iter().flatten() {
        let entry = entry?;
        let (from, to, kind) = (entry.path(), to.join(entry.file_name()), entry.file_type()?);
        if kind.is_file() {
            fs::hard_link(&from, &to)?;
            tear(&File::options().write(true).open(&to)?, &fs::read(record.join(key(&to)?)).unwrap_or_default(), rng)?;
        } else {
            rebuild(record, &if kind.is_symlink() { record.join(from.read_link()?) } else { from }, &to, rng)?;
        }
    }
    Ok(())
}

/// Undoes all writes since the last sync, or a random part of them.
fn tear(file: &File, mut record: &[u8], rng: &mut StdRng) -> io::Result<()> {
    let number = |record: &mut &[u8]| Some(u64::from_ne_bytes(record.split_off(..8)?.try_into().ok()?));
    let (synced, length, is_torn) = (number(&mut record).unwrap_or(0), file.metadata()?.len(), rng.random_bool(0.5));
    let next = || number(&mut record).zip(number(&mut record).and_then(|bytes| record.split_off(..bytes as usize)));
    for (at, old) in std::iter::from_fn(next).collect::<Vec<_>>().into_iter().rev() {
        for (at, sector) in (at..).step_by(SECTOR).zip(old.chunks(SECTOR)) {
            if !is_torn || rng.random_bool(0.5) {
                file.write_all_at(sector, at)?;
            }
        }
    }
    if length > synced {
        file.set_len(if is_torn { rng.random_range(synced..=length) } else { synced })
    } else {
        Ok(())
    }
}
