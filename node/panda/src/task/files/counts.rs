//! The numbers of input files in a task's status, which `pbook` shows.

use super::inputs::is_failed;
use crate::job::progress::{FileCounts, Progress};
use crate::service::PandaService;
use crate::task::{ClientTask, Form};
use moso_proto::Code;
use moso_queue::Fault;
use std::sync::PoisonError;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Maximum number of cached counts. They take about 1 MB.
const CACHED_MAX: usize = 10_000;
/// Maximum age of the counts of a live task, ms. After a retry, other jobs may add up to the same numbers.
const LIVE_MS: u64 = 60_000;
/// Time for counting the files of all tasks in a list. The reply must come well before the call times out.
const LIST_TIME: Duration = Duration::from_secs(20);

/// Counts files for a list of tasks, which must not fail because one task's files cannot be counted in time.
pub struct ListCounter {
    deadline: Instant,
    uncounted: usize,
}

impl ListCounter {
    pub fn start() -> ListCounter {
        ListCounter { deadline: Instant::now() + LIST_TIME, uncounted: 0 }
    }

    pub async fn count(&mut self, service: &PandaService, task: &ClientTask, progress: &Progress) -> FileCounts {
        if let Ok(Ok(counts)) = timeout_at(self.deadline, task.file_counts(service, progress)).await {
            return counts;
        }
        self.uncounted += 1;
        task.job_counts(progress)
    }

    pub fn warning(&self) -> Option<String> {
        let tasks = self.uncounted;
        (tasks > 0).then(|| format!("the files of {tasks} task(s) could not be counted, so their jobs were: try again"))
    }
}

impl ClientTask {
    /// One file for each job, which is how PanDA counts a task without input.
    pub fn job_counts(&self, progress: &Progress) -> FileCounts {
        FileCounts { all: self.jobs, finished: progress.finished, failed: progress.failed }
    }

    /// Counts the files of the primary input, or the jobs if there are no files that can be listed.
    pub async fn file_counts(&self, service: &PandaService, progress: &Progress) -> Result<FileCounts, Fault> {
        let jobs = self.job_counts(progress);
        // The parent of a task that has ended early may go on writing files for it.
        let may_grow = matches!(&self.form, Form::Whole(view) if view.parent > 0 && !view.succeeded);
        let period = if progress.ended_ms == 0 || may_grow { service.node.now_ms() / LIVE_MS } else { 0 };
        let version = (jobs, progress.ended_ms + period);
        let cache = || service.file_counts.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = cache().get(&self.id).copied();
        if let Some((_, counts)) = cached.filter(|(known, _)| *known == version) {
            return Ok(counts);
        }
        let counts = match self.count_files(service).await {
            Err(fault) if matches!(fault.code, Code::TooLarge | Code::NotFound | Code::Invalid) => jobs,
            counts => counts?.unwrap_or(jobs),
        };
        let mut cache = cache();
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        cache.insert(self.id, (version, counts));
        Ok(counts)
    }

    async fn count_files(&self, service: &PandaService) -> Result<Option<FileCounts>, Fault> {
        let Some(files) = self.files(service).await? else { return Ok(None) };
        if files.has_a_job_per_file() {
            return Ok(None);
        }
        let files = files.primary().await?;
        Ok((!files.is_empty()).then(|| FileCounts {
            all: files.len() as u32,
            finished: files.iter().filter(|file| file.state == "finished").count() as u32,
            failed: files.iter().filter(|file| is_failed(file)).count() as u32,
        }))
    }
}
