//! Whole logs of jobs. The tag `logs:LOCATION` of a queue says where its workers keep them: in a folder or a bucket.

use crate::error::{IoContext as _, Result, refuse};
use crate::location::Location;
use crate::storage;
use moso_client::Client;
use moso_client::v1::JobView;
use moso_proto::object::{Queue, kind::QUEUE};
use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;
use std::fs::File;
use std::path::Path;

const TAG: &str = "logs:";

/// The folder or bucket in which a queue's workers keep the whole output of their jobs.
#[derive(Clone, Debug)]
pub struct LogStore {
    root: Location,
}

impl LogStore {
    /// The store that a queue's tags name. `None`: the queue keeps only the end of each output.
    pub fn of_queue(queue: &Queue) -> Option<LogStore> {
        match queue.tags.iter().find_map(|tag| tag.strip_prefix(TAG))?.parse().ok()? {
            Location::Rucio { .. } => None,
            root => Some(LogStore { root }),
        }
    }

    /// The store with a job's logs. `None`: its queue has none, or the job has not run.
    ///
    /// # Errors
    /// If the queue cannot be read.
    pub async fn of_job(client: &Client, job: &JobView) -> Result<Option<LogStore>> {
        let queue = client.find_object::<Queue>(QUEUE, &job.queue).await?;
        Ok(queue.and_then(|(queue, _)| LogStore::of_queue(&queue)).filter(|_| job.attempt > 0))
    }

    /// The folder of a task's logs, and the name of an attempt's log in it.
    pub fn file(&self, task: u64, job: u64, attempt: u32) -> (Location, String) {
        (self.root.join(&task.to_string()), format!("{job}.{attempt}.log"))
    }

    /// Opens the log of an attempt.
    ///
    /// # Errors
    /// If there is no such log, or if a link or a special file has taken its place.
    pub async fn open(&self, job: &JobView, attempt: u32) -> Result<File> {
        let (folder, name) = self.file(job.task_id, job.job_id, attempt);
        let log = folder.join(&name);
        let Location::Path(root) = &self.root else {
            let copy = tempfile::NamedTempFile::new().context(|| "cannot create a temporary file")?;
            storage::fetch(&log, copy.path()).await?;
            return copy.reopen().context(|| format!("cannot read the copy of {log}"));
        };
        match open_without_links(root, &job.task_id.to_string(), &name) {
            Ok(file) if file.metadata().is_ok_and(|metadata| metadata.is_file()) => Ok(file),
            Ok(_) | Err(Errno::LOOP | Errno::NOTDIR) => refuse!("{log} is not a log"),
            Err(error) => Err(error.into()).context(|| format!("there is no log {log} on this machine")),
        }
    }
}

/// Jobs can write below the root, and must not lead readers to other files.
fn open_without_links(root: &Path, folder: &str, name: &str) -> rustix::io::Result<File> {
    let read = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let folder = rustix::fs::open(root.join(folder), read | OFlags::DIRECTORY, Mode::empty())?;
    openat(folder, name, read, Mode::empty()).map(File::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[tokio::test]
    async fn a_log_is_found_by_its_job_and_leads_nowhere_else() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let tags = vec!["gpu".into(), format!("logs:file:{}/", folder.path().display())];
        let store = LogStore::of_queue(&Queue { tags, ..Queue::default() }).unwrap();
        std::fs::create_dir(at("17")).unwrap();
        std::fs::write(at("17/18.2.log"), "all").unwrap();
        let job = JobView { task_id: 17, job_id: 18, ..JobView::default() };
        assert_eq!(std::io::read_to_string(store.open(&job, 2).await.unwrap()).unwrap(), "all");
        symlink(at("17/18.2.log"), at("17/18.3.log")).unwrap();
        symlink(at("17"), at("19")).unwrap();
        for (task_id, attempt, why) in [(17, 3, "not a log"), (19, 2, "not a log"), (17, 4, "there is no log")] {
            let error = store.open(&JobView { task_id, ..job.clone() }, attempt).await.unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
        assert!(LogStore::of_queue(&Queue::default()).is_none());
    }
}
