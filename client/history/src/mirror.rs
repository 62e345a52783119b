//! The history's files in a bucket.

use crate::error::{Error, Result};
use crate::files;
use moso_data::Location;
use moso_data::storage::s3::{Bucket, Object};
use moso_proto::history::{
    ATTEMPTS, ATTEMPTS_EXTENSION, DAY_PREFIX, EXTENSION, RETRIED, RETRIED_EXTENSION, day_folder,
};
use std::collections::BTreeMap;
use std::path::Path;
use tempfile::TempDir;

/// Objects by their names below the history's prefix, such as `day=2030-01-31/shard-7.parquet`.
pub type Objects = BTreeMap<String, Object>;

/// A history in a bucket.
pub struct Remote {
    bucket: Bucket,
    /// Empty, or with a slash at its end.
    prefix: String,
}

impl Remote {
    pub fn open(location: &str) -> Result<Remote> {
        let Location::S3 { bucket, key } = location.parse()? else {
            return Err(Error::Invalid(format!("{location}: expected s3://BUCKET/KEY")));
        };
        let prefix = key.split('/').filter(|part| !part.is_empty()).map(|part| format!("{part}/")).collect();
        Ok(Remote { bucket: Bucket::open(&bucket)?, prefix })
    }

    /// The files of the day of this Unix time and of later days.
    pub async fn objects(&self, from_ms: u64) -> Result<Objects> {
        self.list("", &day_folder(from_ms)).await
    }

    /// The objects whose names begin with `start` and sort after `after`.
    pub async fn list(&self, start: &str, after: &str) -> Result<Objects> {
        let after = if after.is_empty() { String::new() } else { self.key(after) };
        let found = self.bucket.list_after(&self.key(start), &after).await?;
        // The server's spelling of the prefix may differ, but not its number of parts.
        let depth = self.prefix.matches('/').count();
        let named = |object: Object| Some((object.key.splitn(depth + 1, '/').nth(depth)?.to_owned(), object));
        let is_wanted = |name: &str| match name.split('/').collect::<Vec<_>>()[..] {
            [day, file] | [day, ATTEMPTS | RETRIED, file] => {
                day.starts_with(DAY_PREFIX)
                    && file
                        .rsplit_once('.')
                        .is_some_and(|(_, end)| [EXTENSION, ATTEMPTS_EXTENSION, RETRIED_EXTENSION].contains(&end))
            }
            _ => name == start,
        };
        Ok(found.into_iter().filter_map(named).filter(|(name, _)| is_wanted(name)).collect())
    }

    /// Copies an object to its place in a folder.
    pub async fn fetch(&self, name: &str, folder: &Path) -> Result<()> {
        let file = folder.join(name);
        std::fs::create_dir_all(file.parent().unwrap_or(&file)).map_err(Error::io(file.display()))?;
        // A query may read the file meanwhile.
        let partial = file.with_extension("part");
        self.bucket.fetch(&self.key(name), &partial).await?;
        std::fs::rename(partial, &file).map_err(Error::io(file.display()))
    }

    /// Copies a file of a folder to its place in the bucket.
    pub async fn put(&self, name: &str, folder: &Path) -> Result<()> {
        Ok(self.bucket.put(&folder.join(name), &self.key(name)).await?)
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

/// The files of a bucket in a temporary folder.
pub struct Mirror {
    remote: Remote,
    folder: TempDir,
    /// The objects that are in the folder.
    known: Objects,
}

impl Mirror {
    pub fn new(remote: Remote) -> Result<Mirror> {
        Ok(Mirror { remote, folder: files::temporary()?, known: Objects::new() })
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Fetches the new and changed files of the day of this Unix time and of later days, and removes deleted ones.
    pub async fn refresh(&mut self, from_ms: u64) -> Result<()> {
        let objects = self.remote.objects(from_ms).await?;
        for (name, object) in &objects {
            if self.known.get(name) != Some(object) {
                self.remote.fetch(name, self.folder.path()).await?;
                self.known.insert(name.clone(), object.clone());
            }
        }
        for (name, _) in self.known.extract_if(day_folder(from_ms).., |name, _| !objects.contains_key(name)) {
            let file = self.folder.path().join(name);
            std::fs::remove_file(&file).map_err(Error::io(file.display()))?;
        }
        Ok(())
    }
}
