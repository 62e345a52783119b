//! Where files are: in folders that submitters and workers see, in buckets of an S3 server, or in data sets of Rucio.

use super::Input;
use super::rucio::{self, RUCIO};
use anyhow::{Context, Result, bail};
use futures::TryStreamExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::buffered::BufWriter;
use object_store::path::Path as Key;
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use tokio::fs::File;
use tokio::io::{self, AsyncWriteExt as _};

/// Begins the names of objects in buckets.
const S3: &str = "s3://";

/// The name by which tasks know a place: a whole path, `s3://BUCKET/KEY` or `rucio:SCOPE:NAME`. Folders may be given as `file:/data/run7` or as
/// they are.
pub fn name_of(place: &str) -> Result<String> {
    if let Some(rest) = place.strip_prefix(S3) {
        return match rest.split('/').next() {
            None | Some("") => bail!("{place}: expected s3://BUCKET/KEY"),
            Some(_) => Ok(place.to_owned()),
        };
    }
    if place.starts_with(RUCIO) {
        return rucio::split(place).map(|_| place.to_owned());
    }
    let path = match place.split_once(':') {
        Some(("file", path)) => path.strip_prefix("//").unwrap_or(path),
        Some((scheme, _)) if scheme.len() > 1 && scheme.chars().all(|c| c.is_ascii_alphanumeric()) => {
            bail!("{place}: files can be in file:/FOLDER, s3://BUCKET/KEY or rucio:SCOPE:NAME, not in {scheme}:")
        }
        _ => place,
    };
    if path.is_empty() || place.starts_with("file:") && !path.starts_with('/') {
        bail!("{place}: expected a whole path, such as file:/data/run7");
    }
    let path = absolute(path)?;
    Ok(path.to_str().with_context(|| format!("{path:?} is not UTF-8: rename it"))?.to_owned())
}

/// Whether files there must be copied to be read or written.
pub fn is_remote(name: &str) -> bool {
    !name.starts_with('/')
}

/// A file's own name, without where it is.
pub fn base(name: &str) -> &str {
    let name = name.rsplit('/').next().unwrap_or_default();
    if name.starts_with(RUCIO) { name.rsplit(':').next().unwrap_or_default() } else { name }
}

/// The files that a name stands for.
pub async fn find(name: &str) -> Result<Vec<Input>> {
    if name.starts_with(RUCIO) { rucio::files(name).await } else { objects(name).await }
}

/// The server of a bucket, and the key. Variables such as `AWS_ACCESS_KEY_ID` and `AWS_ENDPOINT_URL` say how to reach it. With
/// `MOSO_` before them, jobs do not see them.
pub fn bucket(name: &str) -> Result<(AmazonS3, String)> {
    let (bucket, key) = name.strip_prefix(S3).and_then(|rest| rest.split_once('/')).unwrap_or_default();
    let mut builder = AmazonS3Builder::new().with_bucket_name(bucket);
    for prefix in ["AWS_", "MOSO_AWS_"] {
        for (variable, value) in std::env::vars().filter(|(variable, _)| variable.starts_with(prefix)) {
            let setting = variable.trim_start_matches("MOSO_").to_ascii_lowercase();
            if setting == "aws_endpoint_url" {
                builder = builder.with_allow_http(value.starts_with("http:"));
            }
            if let Ok(setting) = setting.parse() {
                builder = builder.with_config(setting, value);
            }
        }
    }
    Ok((builder.build().with_context(|| format!("cannot use the bucket {bucket}"))?, key.to_owned()))
}

/// The objects that a name stands for: those that match a pattern, or those of a folder without its subfolders, or one.
async fn objects(name: &str) -> Result<Vec<Input>> {
    let (server, key) = bucket(name)?;
    let start = &name[..name.len() - key.len()];
    let pattern = glob::Pattern::new(&key).with_context(|| format!("{name} is not a pattern"))?;
    let folder = key.trim_end_matches('/');
    let fixed = key.split(['*', '?', '[']).next().unwrap_or_default();
    let prefix = if fixed.len() < key.len() { fixed.rsplit_once('/').map_or("", |(folder, _)| folder) } else { folder };
    let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::default() };
    let is_wanted = |found: &str| {
        let inside = if folder.is_empty() { Some(found) } else { found.strip_prefix(folder) };
        let is_inside = inside.is_some_and(|rest| !rest.trim_start_matches('/').contains('/'));
        pattern.matches_with(found, options) || fixed.len() == key.len() && is_inside
    };
    let cannot = || format!("cannot list {name}");
    let mut found = Vec::new();
    // A prefix ends at a slash, so that of a single object finds nothing.
    if fixed.len() == key.len()
        && !folder.is_empty()
        && let Ok(object) = server.head(&Key::from(folder)).await
    {
        found.push(Input { path: format!("{start}{folder}"), bytes: object.size });
    }
    let mut all = server.list(Some(&Key::from(prefix)));
    while let Some(object) = all.try_next().await.with_context(cannot)? {
        if is_wanted(object.location.as_ref()) {
            found.push(Input { path: format!("{start}{}", object.location), bytes: object.size });
        }
    }
    Ok(found)
}

/// Prepares a place for outputs. Folders are created here, because a worker without one may lack the whole file system.
pub async fn prepare(name: &str) -> Result<()> {
    match name {
        _ if name.starts_with(RUCIO) => rucio::create(name).await,
        _ if is_remote(name) => Ok(()),
        _ => std::fs::create_dir_all(name).with_context(|| format!("cannot create {name}")),
    }
}

/// Whether a place must be closed once all outputs are there.
pub fn can_close(name: &str) -> bool {
    name.starts_with(RUCIO)
}

/// Whether trying again does not help. Other errors come from the network, or from a server that is down or busy.
pub fn is_final(error: &anyhow::Error) -> bool {
    use object_store::Error as Object;
    match (
        error.downcast_ref::<Object>(),
        error.downcast_ref::<moso_rucio::Error>(),
        error.downcast_ref::<reqwest::Error>(),
    ) {
        (Some(Object::Generic { .. }), ..) => false,
        (_, Some(error), _) => !error.is_temporary(),
        (.., Some(error)) => error.is_builder() || error.status().is_some_and(|status| status.is_client_error()),
        _ => true,
    }
}

/// Brings a file here, unless this machine sees it. Returns where it is.
pub async fn fetch(name: &str, to: &Path) -> Result<PathBuf> {
    if !is_remote(name) {
        return Ok(PathBuf::from(name));
    }
    let cannot = || format!("cannot copy {name} to {}", to.display());
    if name.starts_with(RUCIO) {
        return rucio::fetch(name, to).await.with_context(cannot);
    }
    let (server, key) = bucket(name)?;
    let object = server.get(&Key::from(key)).await.with_context(cannot)?;
    let size = object.meta.size;
    let mut content = object.into_stream();
    let mut file = File::create(to).await.with_context(cannot)?;
    let mut bytes = 0;
    while let Some(part) = content.try_next().await.with_context(cannot)? {
        file.write_all(&part).await.with_context(cannot)?;
        bytes += part.len() as u64;
    }
    file.flush().await.with_context(cannot)?;
    if bytes != size {
        bail!("{name} has {size} bytes, but only {bytes} came");
    }
    Ok(to.to_owned())
}

/// Copies a file of this machine to a bucket or data set, where it appears once it is complete.
pub async fn put(from: &Path, name: &str) -> Result<()> {
    let cannot = || format!("cannot copy {} to {name}", from.display());
    if name.starts_with(RUCIO) {
        return rucio::put(from, name).await.with_context(cannot);
    }
    let (server, key) = bucket(name)?;
    let mut file = File::open(from).await.with_context(cannot)?;
    let mut object = BufWriter::new(Arc::new(server), Key::from(key));
    io::copy(&mut file, &mut object).await.with_context(cannot)?;
    object.shutdown().await.with_context(cannot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_written_in_several_ways() {
        for (place, name) in [
            ("file:/data/run7", "/data/run7"),
            ("file:///data/run7", "/data/run7"),
            ("/data/x:y", "/data/x:y"),
            ("s3://bucket/run7/*.root", "s3://bucket/run7/*.root"),
            ("rucio:user.me:run7", "rucio:user.me:run7"),
        ] {
            assert_eq!(name_of(place).unwrap(), name);
        }
        assert!(name_of("run7").unwrap().ends_with("/run7"));
        for (place, why) in [
            ("gsiftp://x", "not in gsiftp:"),
            ("file:run7", "whole path"),
            ("s3://", "BUCKET"),
            ("rucio:x", "SCOPE"),
            ("", "path"),
        ] {
            assert!(name_of(place).unwrap_err().to_string().contains(why), "{place}");
        }
    }
}
