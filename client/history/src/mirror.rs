//! The history's files in a bucket.

use super::history;
use crate::data::place::{self, bucket};
use anyhow::{Context, Result};
use futures::TryStreamExt as _;
use object_store::path::Path as Key;
use object_store::{ObjectMeta, ObjectStore as _};
use std::collections::HashMap;
use std::path::Path;
use std::time::UNIX_EPOCH;
use tempfile::TempDir;

/// Whether a place with a history is a bucket.
pub fn is_bucket(place: &Path) -> bool {
    place.starts_with("s3:")
}

/// The files of days that ended after this time, by their names below a place.
async fn objects(place: &str, from_ms: u64) -> Result<HashMap<String, ObjectMeta>> {
    let (server, prefix) = bucket(place)?;
    let name = |object: ObjectMeta| Some((object.location.as_ref().strip_prefix(&prefix)?.to_owned(), object));
    let first = Key::from(format!("{prefix}{}", history::day(from_ms)));
    let found = server.list_with_offset(Some(&Key::from(prefix.as_str())), &first).try_collect::<Vec<_>>().await;
    let found = found.with_context(|| format!("cannot list {place}"))?;
    Ok(found.into_iter().filter_map(name).filter(|(name, _)| name.starts_with("day=")).collect())
}

/// Copies the files that a bucket lacks, or has in an older version. Returns their number.
pub async fn copy(folder: &Path, place: &str) -> Result<usize> {
    let place = format!("{}/", place.trim_end_matches('/'));
    let there = objects(&place, 1).await?;
    let mut copied = 0;
    for file in history::files(folder, 1)? {
        let (name, found) =
            (file.strip_prefix(folder)?.to_str().context("the name of a file is not UTF-8")?, file.metadata()?);
        let written_ms = found.modified()?.duration_since(UNIX_EPOCH)?.as_millis() as i64;
        let same =
            |object: &ObjectMeta| object.size == found.len() && object.last_modified.timestamp_millis() >= written_ms;
        if !there.get(name).is_some_and(same) {
            place::put(&file, &format!("{place}{name}")).await?;
            copied += 1;
        }
    }
    Ok(copied)
}

/// The files of a bucket on this machine.
pub struct Mirror {
    place: String,
    folder: TempDir,
    /// Those that are here.
    known: HashMap<String, ObjectMeta>,
}

impl Mirror {
    pub fn new(place: &Path) -> Result<Mirror> {
        let place = place.to_str().context("the name of a bucket is UTF-8")?;
        let place = format!("{}/", place.trim_end_matches('/'));
        Ok(Mirror { place, folder: tempfile::tempdir()?, known: HashMap::new() })
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Brings the files of days that ended after this time here, unless they are here already.
    pub async fn refresh(&mut self, from_ms: u64) -> Result<()> {
        for (name, object) in objects(&self.place, from_ms).await? {
            if self.known.get(&name) == Some(&object) {
                continue;
            }
            let file = self.folder().join(&name);
            std::fs::create_dir_all(file.parent().context("a day has a folder")?)?;
            // It may be read meanwhile.
            let part = file.with_extension("part");
            place::fetch(&format!("{}{name}", self.place), &part).await?;
            std::fs::rename(part, file)?;
            self.known.insert(name, object);
        }
        Ok(())
    }
}
