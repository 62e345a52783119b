//! Lets a retry read the input files as they are now.

use super::NewList;
use crate::error::{Error, Result, blocking};
use crate::find::in_parallel;
use crate::location::{Input, Location};
use crate::manifest::{self, Manifest};
use crate::stale;
use crate::storage::s3::Bucket;
use futures::{StreamExt as _, stream};
use moso_client::v1::TaskView;
use moso_client::{Client, Code, StagedCommand};
use std::path::{Component, Path, PathBuf};

/// Maximum number of objects that are looked at at a time.
const CALLS_MAX: usize = 16;

/// A manifest in which the files are as they are now. `None`: none of them has changed.
/// With `roots`, only files in these directories are looked at.
pub(super) async fn manifest(client: &Client, task: &TaskView, roots: Option<Vec<PathBuf>>) -> Result<Option<NewList>> {
    if task.steps.is_empty() || !StagedCommand::is_body_type(&task.body_type) {
        return Ok(None);
    }
    let manifest = match Manifest::of(client, task).await {
        // The manager of a group may retry its tasks, but may neither read nor replace their uploads.
        Err(Error::Cluster(error)) if error.code() == Some(Code::NotFound) => None,
        found => found?,
    };
    let Some(manifest) = manifest.filter(Manifest::has_inputs) else { return Ok(None) };
    let mut jobs = manifest.jobs().await?;
    let (targets, source) = (manifest.targets().clone(), manifest.source().cloned());
    let (local, mut remote): (Vec<_>, Vec<_>) =
        jobs.inputs.iter().cloned().enumerate().partition(|(_, input)| input.is_path());
    if roots.is_some() {
        remote.clear();
    }
    let renew = move |(at, input): &(usize, Input)| {
        let path = Path::new(&input.path);
        if roots.as_ref().is_some_and(|roots| !roots.iter().any(|root| is_under(path, root))) {
            return Ok(None);
        }
        Ok(std::fs::metadata(path).ok().map(|now| (*at, input.renewed(&now))))
    };
    let mut now = blocking(move || in_parallel(&local, renew)).await?;
    let mut objects = stream::iter(remote).map(|(at, input)| object(at, input)).buffered(CALLS_MAX);
    // A retry needs no credentials for S3, so without them the objects stay as they are.
    while let Some(Ok(found)) = objects.next().await {
        now.extend(found);
    }
    now.retain(|(at, now)| now.differs_from(&jobs.inputs[*at]));
    let changed_jobs = stale::accept(client, (task, &manifest), &mut jobs, now.into_iter().collect(), false).await?;
    if changed_jobs.is_empty() {
        return Ok(None);
    }
    blocking(move || Ok(Some(NewList { manifest: manifest::write(&jobs, targets, source), changed_jobs }))).await
}

/// An object as it is now. The files of Rucio never change.
async fn object(at: usize, input: Input) -> Result<Option<(usize, Input)>> {
    let Location::S3 { bucket, key } = input.path.parse()? else { return Ok(None) };
    Ok(Bucket::open(&bucket)?.input(&key).await?.map(|now| (at, now)))
}

/// Whether a file is in a directory, both as its path is written and after following symbolic links.
pub(super) fn is_under(path: &Path, root: &Path) -> bool {
    path.strip_prefix(root).is_ok_and(|rest| rest.components().all(|part| part != Component::ParentDir))
        && matches!((path.canonicalize(), root.canonicalize()), (Ok(path), Ok(root)) if path.starts_with(&root))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_leaves_a_root_is_not_under_it() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        std::fs::create_dir(at("data")).unwrap();
        std::fs::write(at("data/a"), "").unwrap();
        std::fs::write(at("data2"), "").unwrap();
        std::os::unix::fs::symlink(at("data2"), at("data/link")).unwrap();
        assert!(is_under(&at("data/a"), &at("data")));
        for name in ["data2", "data/../data2", "data/link"] {
            assert!(!is_under(&at(name), &at("data")), "{name}");
        }
    }
}
