//! Buckets of S3 servers.

use super::download::save;
use crate::error::{Error, IoContext as _, Result, refuse};
use crate::location::{Input, Location};
use futures::TryStreamExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::buffered::BufWriter;
use object_store::path::Path as Key;
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::io::AsyncWriteExt as _;

/// A bucket at the server that variables such as `AWS_ENDPOINT_URL` and `AWS_ACCESS_KEY_ID` name. With `MOSO_` before
/// their names, jobs do not see them.
#[derive(Clone, Debug)]
pub struct Bucket {
    name: String,
    server: Arc<AmazonS3>,
}

/// An object in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Object {
    /// Its whole key.
    pub key: String,
    /// Its size.
    pub bytes: u64,
    /// When it was written, Unix ms.
    pub written_ms: i64,
    /// Changes with its content.
    pub e_tag: Option<String>,
}

impl Bucket {
    /// Reads the server's settings from the environment. Nothing is sent yet.
    ///
    /// # Errors
    /// If the settings are malformed.
    pub fn open(name: &str) -> Result<Bucket> {
        // `reqwest` needs a default. If the program has chosen one, this changes nothing.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut builder = AmazonS3Builder::new().with_bucket_name(name);
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            name.into_string().ok().zip(value.into_string().ok())
        };
        for prefix in ["AWS_", "MOSO_AWS_"] {
            for (variable, value) in std::env::vars_os().filter_map(text).filter(|(name, _)| name.starts_with(prefix)) {
                let setting = variable.trim_start_matches("MOSO_").to_ascii_lowercase();
                if setting == "aws_endpoint_url" {
                    builder = builder.with_allow_http(value.starts_with("http:"));
                }
                if let Ok(setting) = setting.parse() {
                    builder = builder.with_config(setting, value);
                }
            }
        }
        let server =
            builder.build().map_err(|error| Error::Refused(format!("cannot use the bucket {name}: {error}")))?;
        Ok(Bucket { name: name.to_owned(), server: Arc::new(server) })
    }

    /// The objects below a folder, also in its subfolders, whose keys sort after `after`.
    ///
    /// # Errors
    /// If the server fails.
    pub async fn list_after(&self, folder: &str, after: &str) -> Result<Vec<Object>> {
        let found = self.server.list_with_offset(Some(&exact(folder)), &exact(after));
        let found = found.map_ok(|object| Object {
            key: object.location.into(),
            bytes: object.size,
            written_ms: object.last_modified.timestamp_millis(),
            e_tag: object.e_tag,
        });
        let listed = found.try_collect().await;
        listed.map_err(|error| failure(&error).during(format!("cannot list {}", self.location(folder))))
    }

    /// Copies an object to a file.
    ///
    /// # Errors
    /// If there is no such object, or the server fails.
    pub async fn fetch(&self, key: &str, to: &Path) -> Result<()> {
        let object = self.server.get(&exact(key)).await.map_err(|error| failure(&error))?;
        let size = object.meta.size;
        match save(object.into_stream().map_err(|error| failure(&error)), to).await? {
            bytes if bytes == size => Ok(()),
            bytes => refuse!("{} has {size} bytes, but only {bytes} came", self.location(key)),
        }
    }

    /// Copies a file to an object, which appears once it is complete.
    ///
    /// # Errors
    /// If the file cannot be read, or the server fails.
    pub async fn put(&self, from: &Path, key: &str) -> Result<()> {
        let mut file = tokio::fs::File::open(from).await.context(|| format!("cannot read {}", from.display()))?;
        let mut object = BufWriter::new(self.server.clone(), exact(key));
        let upload = async {
            tokio::io::copy(&mut file, &mut object).await?;
            object.shutdown().await
        };
        // The writer wraps the server's errors.
        upload.await.map_err(|error: io::Error| match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(error) => failure(error),
            None => Error::io("cannot upload the file", error),
        })
    }

    /// The objects that a key stands for: those that match a pattern, those of a folder without its subfolders, or one.
    pub(crate) async fn matching(&self, key: &str) -> Result<Vec<Input>> {
        let pattern = glob::Pattern::new(key).map_err(|error| Error::Refused(format!("not a pattern: {error}")))?;
        let folder = key.trim_end_matches('/');
        let fixed = key.split(['*', '?', '[']).next().unwrap_or_default();
        let is_pattern = fixed.len() < key.len();
        let prefix = if is_pattern { fixed.rsplit_once('/').map_or("", |(folder, _)| folder) } else { folder };
        let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::default() };
        let is_wanted = |found: &str| {
            let is_inside = found.strip_prefix(folder).is_some_and(|rest| !rest.trim_start_matches('/').contains('/'));
            pattern.matches_with(found, options) || !is_pattern && is_inside
        };
        let input = |object: object_store::ObjectMeta| Input::new(self.location(object.location.as_ref()), object.size);
        let mut found = Vec::new();
        // A prefix ends at a slash, so that of a single object finds nothing.
        if !is_pattern && !folder.is_empty() {
            found.extend(
                self.server.head(&exact(folder)).await.map(|object| Input::new(self.location(folder), object.size)),
            );
        }
        let mut all = self.server.list(Some(&exact(prefix)));
        while let Some(object) = all.try_next().await.map_err(|error| failure(&error))? {
            if is_wanted(object.location.as_ref()) {
                found.push(input(object));
            }
        }
        Ok(found)
    }

    fn location(&self, key: &str) -> Location {
        Location::S3 { bucket: self.name.clone(), key: key.to_owned() }
    }
}

/// The key as it is written. `Key::from` would turn `a#1` into `a%231`, which is another object.
fn exact(key: &str) -> Key {
    Key::parse(key).unwrap_or_else(|_| Key::from(key))
}

fn failure(error: &object_store::Error) -> Error {
    Error::storage(error, matches!(error, object_store::Error::Generic { .. }))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_key_names_its_own_object() {
        for key in ["run/a#1", "run/b%25c", "run/q?x [1] ü"] {
            assert_eq!(super::exact(key).as_ref(), key);
        }
    }
}
