//! The numbers of input files in a task's status, which `pbook` shows.

use super::inputs::is_failed;
use crate::job::progress::{FileCounts, Progress};
use crate::service::PandaService;
use crate::task::ClientTask;
use moso_proto::Code;
use moso_queue::Fault;
use std::sync::PoisonError;

/// Maximum number of cached counts. They take about 1 MB.
const CACHED_MAX: usize = 10_000;
/// Maximum age of the counts of a live task, ms. After a retry, other jobs may add up to the same numbers.
const LIVE_MS: u64 = 60_000;

impl ClientTask {
    /// One file for each job, which is how PanDA counts a task without input.
    pub fn job_counts(&self, progress: &Progress) -> FileCounts {
        FileCounts { all: self.jobs, finished: progress.finished, failed: progress.failed }
    }

    /// Counts the files of the primary input, or the jobs if there are no files that can be listed.
    pub async fn file_counts(&self, service: &PandaService, progress: &Progress) -> Result<FileCounts, Fault> {
        let jobs = self.job_counts(progress);
        let version = (jobs, if progress.ended_ms > 0 { progress.ended_ms } else { service.node.now_ms() / LIVE_MS });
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
        let files = files.primary().await?;
        Ok((!files.is_empty()).then(|| FileCounts {
            all: files.len() as u32,
            finished: files.iter().filter(|file| file.state == "finished").count() as u32,
            failed: files.iter().filter(|file| is_failed(file)).count() as u32,
        }))
    }
}
