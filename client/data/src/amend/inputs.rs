//! Lets a retry read input files that were mended after their jobs had failed.

use crate::error::{Error, Result, blocking};
use crate::find::in_parallel;
use crate::location::{Input, Location};
use crate::manifest::{self, Manifest};
use crate::storage::s3::Bucket;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_client::v1::{Selector, TaskView};
use moso_client::{Client, Code, StagedCommand};
use moso_proto::JobState;
use moso_proto::step::Role;
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

/// Maximum number of objects that are looked at at a time.
const CALLS_MAX: usize = 16;

/// A manifest in which the files of unsuccessful jobs are as they are now. `None`: none of them has changed.
/// With `roots`, only files in these directories are looked at.
pub(crate) async fn manifest(client: &Client, task: &TaskView, roots: Option<Vec<PathBuf>>) -> Result<Option<Bytes>> {
    let unsuccessful = [JobState::Failed, JobState::Cancelled, JobState::Closed].map(|state| state.name().to_owned());
    let has_failed = task.counts.iter().any(|count| unsuccessful.contains(&count.state));
    if !has_failed || task.steps.is_empty() || !StagedCommand::is_body_type(&task.body_type) {
        return Ok(None);
    }
    let manifest = match Manifest::of(client, task).await {
        // The manager of a group may retry its tasks, but may neither read nor replace their uploads.
        Err(Error::Cluster(error)) if error.code() == Some(Code::NotFound) => None,
        found => found?,
    };
    let Some(manifest) = manifest.filter(Manifest::has_inputs) else { return Ok(None) };
    let mut jobs = manifest.jobs().await?;
    // The jobs of an ended task that have no record were closed before they ran.
    let states = if task.ended_ms > 0 { vec![JobState::Finished.name().to_owned()] } else { unsuccessful.to_vec() };
    let listed = client.stream_jobs(Selector { tasks: vec![task.task_id], states, ..Selector::default() });
    let listed: BTreeSet<u32> = listed
        .try_filter_map(async |job| Ok((job.step == Role::Work.name()).then_some(job.index)))
        .try_collect()
        .await?;
    let mut is_free = vec![true; jobs.inputs.len()];
    for (index, files) in (0..).zip(&jobs.ranges) {
        // A file that several jobs share stays as it is unless all of them run again.
        if listed.contains(&index) == (task.ended_ms > 0) {
            is_free[files.clone()].fill(false);
        }
    }
    let (targets, source) = (manifest.targets().clone(), manifest.source().cloned());
    let free: Vec<(usize, Input)> = jobs.inputs.iter().cloned().enumerate().filter(|(at, _)| is_free[*at]).collect();
    let (local, mut remote): (Vec<_>, Vec<_>) = free.into_iter().partition(|(_, input)| input.is_path());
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
    if now.is_empty() {
        return Ok(None);
    }
    now.into_iter().for_each(|(at, now)| jobs.inputs[at] = now);
    blocking(move || Ok(Some(manifest::write(&jobs, targets, source)))).await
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
