//! Downloads the files that were [kept](crate::bundle::kept) for jobs without declared outputs.

use super::place;
use crate::bundle::kept::Listing;
use crate::copy::{Fetched, equal};
use crate::error::{Error, IoContext as _, Result, blocking, refuse};
use crate::manifest::Manifest;
use crate::outputs::Outputs;
use crate::overwrite::{self, Writer};
use crate::parameters;
use flate2::read::GzDecoder;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_client::v1::{JobView, Selector, TaskView};
use moso_client::{Client, Code};
use moso_proto::JobState;
use moso_proto::step::Role;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// Maximum number of jobs whose results are asked for at the same time.
const CALLS_MAX: usize = 32;

/// Copies the files that were kept for a task's finished jobs to a directory. If the task has several jobs, each gets a
/// subdirectory that is named by its index.
///
/// # Errors
/// [`Error::Refused`] if there are no such files, or if a copy would replace a file that is not an earlier copy.
pub async fn fetch_kept(client: &Client, task: &TaskView, directory: &Path, overwrites: bool) -> Result<Fetched> {
    let (id, finished) = (task.task_id, JobState::Finished.name());
    let selector = Selector { tasks: vec![id], states: vec![finished.into()], ..Selector::default() };
    let (mut listed, mut jobs) = (client.stream_jobs(selector), BTreeMap::new());
    while let Some(job) = listed.try_next().await? {
        if let Some((Role::Work, index)) = place(task, &job) {
            jobs.insert(index, job.job_id);
        }
    }
    let counted = task.counts.iter().find(|count| count.state == finished).map_or(0, |count| count.jobs as usize);
    if jobs.len() < counted {
        refuse!("the cluster has deleted {} of the finished jobs of task {id}, with their files", counted - jobs.len());
    }
    let manifest = Manifest::of(client, task).await?;
    let read = |(index, job): (u32, u64)| async move { Ok::<(u32, JobView), Error>((index, client.job(job).await?)) };
    let (mut views, mut fetched) = (stream::iter(jobs).map(read).buffered(CALLS_MAX), Fetched::default());
    while let Some((index, job)) = views.try_next().await? {
        let Some(kept) = Outputs::decode(&job.details).kept else { continue };
        let failed = |error: Error| error.during(format!("cannot copy the files of job {}", job.job_id));
        let archive = match kept.load(client).await {
            Err(Error::Cluster(error)) if error.code() == Some(Code::NotFound) => {
                refuse!("the files of job {} have expired, or belong to another user", job.job_id)
            }
            archive => archive.map_err(failed)?,
        };
        let row = match &manifest {
            Some(manifest) => manifest.parameters(index).await?,
            None => Vec::new(),
        };
        let name = parameters::value(&row, "index").and_then(|text| text.parse::<i64>().ok()).unwrap_or(index.into());
        let to = if task.jobs == 1 { directory.to_owned() } else { directory.join(name.to_string()) };
        fetched = fetched.and(blocking(move || unpack(&archive, &to, overwrites)).await?);
    }
    if fetched.files == 0 {
        refuse!("the jobs of task {id} have no output files");
    }
    Ok(fetched)
}

fn unpack(archive: &[u8], directory: &Path, overwrites: bool) -> Result<Fetched> {
    let failed = || format!("cannot write to {}", directory.display());
    fs::create_dir_all(directory).context(failed)?;
    let partial = tempfile::Builder::new().prefix(".moso-copy-").tempdir_in(directory).context(failed)?;
    tar::Archive::new(GzDecoder::new(archive)).unpack(partial.path()).context(failed)?;
    let (mut fetched, mut writer) = (Fetched::default(), Writer::COPIER);
    writer.overwrites = overwrites;
    for (path, (bytes, _)) in Listing::of(partial.path())?.0 {
        let (from, to) = (partial.path().join(&path), directory.join(&path));
        if equal(&from, &to).context(failed)?.is_none() {
            fs::create_dir_all(to.parent().unwrap_or(directory)).context(failed)?;
            overwrite::publish(&from, &to, writer, &[])?;
        }
        fetched = fetched.and(Fetched { files: 1, bytes });
    }
    Ok(fetched)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_and_changed_files_are_kept_if_they_fit() {
        let [job, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let write = |name: &str, text: &str| fs::write(job.path().join(name), text).unwrap();
        fs::create_dir(job.path().join("lib")).unwrap();
        ["fit.sh", "lib/state"].iter().for_each(|name| write(name, "sent"));
        let before = Listing::of(job.path()).unwrap();
        std::os::unix::fs::symlink("fit.sh", job.path().join("link")).unwrap();
        assert_eq!(before.pack_new(job.path()).unwrap(), None);

        ["result", "lib/state"].iter().for_each(|name| write(name, "written"));
        assert!(before.pack_within(job.path(), 20).unwrap_err().to_string().contains("$TMPDIR"));
        let archive = before.pack_new(job.path()).unwrap().unwrap();
        fs::write(copy.path().join("result"), "mine").unwrap();
        assert!(unpack(&archive, copy.path(), false).unwrap_err().to_string().contains("outside moso"));
        assert_eq!(unpack(&archive, copy.path(), true).unwrap().files, 2);
        for name in ["result", "lib/state"] {
            assert_eq!(fs::read_to_string(copy.path().join(name)).unwrap(), "written");
        }
    }
}
