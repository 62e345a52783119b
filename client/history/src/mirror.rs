//! Copies the history's files to a bucket and back.

use crate::error::{Error, Result};
use crate::files;
use crate::time::unix_ms;
use moso_data::Location;
use moso_data::storage::s3::{Bucket, Object};
use moso_proto::history::{DAY_PREFIX, day_folder};
use std::collections::HashMap;
use std::path::Path;
use tempfile::TempDir;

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

    /// The files of the day of this Unix time and of later days, by their names below the prefix.
    async fn objects(&self, from_ms: u64) -> Result<HashMap<String, Object>> {
        let found = self.bucket.list_after(&self.prefix, &format!("{}{}", self.prefix, day_folder(from_ms))).await?;
        // The server's spelling of the prefix may differ, but not its number of parts.
        let depth = self.prefix.matches('/').count();
        let named = |object: Object| Some((object.key.splitn(depth + 1, '/').nth(depth)?.to_owned(), object));
        Ok(found.into_iter().filter_map(named).filter(|(name, _)| name.starts_with(DAY_PREFIX)).collect())
    }

    /// Copies the files of a folder that the bucket lacks, or has in an older version. Returns their number.
    pub async fn update_from(&self, folder: &Path) -> Result<usize> {
        let (there, mut copied) = (self.objects(0).await?, 0);
        for file in files::since(folder, 0)? {
            let name = file.strip_prefix(folder).unwrap_or(&file).to_string_lossy();
            let found = file.metadata().and_then(|found| Ok((found.len(), unix_ms(found.modified()?) as i64)));
            let (bytes, written_ms) = found.map_err(Error::io(file.display()))?;
            if !there.get(&*name).is_some_and(|object| object.bytes == bytes && object.written_ms >= written_ms) {
                self.bucket.put(&file, &format!("{}{name}", self.prefix)).await?;
                copied += 1;
            }
        }
        Ok(copied)
    }
}

/// The files of a bucket in a temporary folder.
pub struct Mirror {
    remote: Remote,
    folder: TempDir,
    /// The objects that are in the folder, by their names there.
    known: HashMap<String, Object>,
}

impl Mirror {
    pub fn new(remote: Remote) -> Result<Mirror> {
        let folder = tempfile::tempdir().map_err(Error::io("cannot create a temporary folder"))?;
        Ok(Mirror { remote, folder, known: HashMap::new() })
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Fetches the new and changed files of the day of this Unix time and of later days.
    pub async fn refresh(&mut self, from_ms: u64) -> Result<()> {
        for (name, object) in self.remote.objects(from_ms).await? {
            if self.known.get(&name) == Some(&object) {
                continue;
            }
            let file = self.folder().join(&name);
            std::fs::create_dir_all(file.parent().unwrap_or(&file)).map_err(Error::io(file.display()))?;
            // A query may read the file meanwhile.
            let partial = file.with_extension("part");
            self.remote.bucket.fetch(&format!("{}{name}", self.remote.prefix), &partial).await?;
            std::fs::rename(partial, &file).map_err(Error::io(file.display()))?;
            self.known.insert(name, object);
        }
        Ok(())
    }
}
