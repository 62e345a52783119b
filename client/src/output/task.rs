//! Reads the output of all jobs of a task.

use super::part::{Mode, Sink};
use super::reader::Reader;
use super::transcript::Transcript;
use crate::client::Client;
use crate::error::Result;
use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use moso_proto::JobState;
use moso_proto::output::READS_MAX;
use moso_proto::v1::{JobView, Selector, TaskView};
use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

/// Maximum number of running jobs that are followed at once. Each costs a call in every poll.
const FOLLOWED_MAX: usize = 100;
/// How many jobs are read concurrently. They may all run on one worker, which has other readers too.
const CONCURRENT: usize = READS_MAX / 2;
/// Listing the ended jobs of a large task is expensive, so the pause after it is this many times as long.
const PAUSE_FACTOR: u32 = 10;

pub(super) struct TaskReader {
    id: u64,
    mode: Mode,
    followed: Vec<Reader>,
    /// The last attempt of each job that has been read completely.
    completed: HashMap<u64, u32>,
    /// The task as it was when its ended jobs were last listed, and when that may be done again.
    listed: Option<(TaskView, Instant)>,
    has_reported_limit: bool,
}

impl TaskReader {
    pub fn new(id: u64, mode: Mode) -> Self {
        TaskReader {
            id,
            mode,
            followed: Vec::new(),
            completed: HashMap::new(),
            listed: None,
            has_reported_limit: false,
        }
    }

    /// Sends what is new, and returns whether that was all.
    pub async fn poll(&mut self, client: &Client, sink: &Sink) -> Result<bool> {
        let task = client.task(self.id).await?;
        if self.mode == Mode::Once {
            return self.read_all(client, sink, self.selector(|_| true)).await.map(|()| true);
        }
        let (has_ended, now) = (task.ended_ms > 0, Instant::now());
        if self.listed.as_ref().is_none_or(|(before, next)| *before != task && (has_ended || *next <= now)) {
            self.read_all(client, sink, self.selector(JobState::is_final)).await?;
            self.listed = Some((task, Instant::now() + now.elapsed() * PAUSE_FACTOR));
        }
        self.follow_running(client, sink).await?;
        Ok(has_ended && self.followed.is_empty())
    }

    fn selector(&self, is_wanted: fn(JobState) -> bool) -> Selector {
        let states = JobState::ALL.into_iter().filter(|state| is_wanted(*state)).map(|state| state.to_string());
        Selector { tasks: vec![self.id], states: states.collect(), ..Selector::default() }
    }

    /// A reader for the job's latest attempt, unless that has or had one.
    fn new_reader(&self, job: &JobView, mode: Mode) -> Option<Reader> {
        let (id, completed) = (job.job_id, self.completed.get(&job.job_id).copied().unwrap_or(0));
        if job.attempt <= completed || self.followed.iter().any(|reader| reader.job() == id) {
            return None;
        }
        let mut transcript = Transcript::new(id, job.attempt).in_lines();
        let (first, last) = (completed + 1, job.attempt - 1);
        if self.mode == Mode::Follow && first <= last {
            let which = if first == last { format!("attempt {first}") } else { format!("attempts {first} to {last}") };
            transcript.note(&format!("skipped {which}; see `moso logs {id} --attempt {first}`"));
        }
        Some(Reader::new(transcript, mode))
    }

    async fn read_all(&mut self, client: &Client, sink: &Sink, selector: Selector) -> Result<()> {
        let mut batches = client.stream_jobs(selector).ready_chunks(CONCURRENT);
        while let Some(batch) = batches.next().await {
            let mut jobs = by_id(batch.into_iter().collect::<Result<_>>()?);
            let mut readers: Vec<Reader> = jobs.values().filter_map(|job| self.new_reader(job, Mode::Once)).collect();
            let result = poll_all(client, sink, &mut readers, &mut jobs).await;
            self.completed.extend(readers.iter().filter_map(|reader| Some((reader.job(), reader.completed()?))));
            result?;
        }
        Ok(())
    }

    async fn follow_running(&mut self, client: &Client, sink: &Sink) -> Result<()> {
        let running = client.stream_jobs(self.selector(JobState::is_leased)).take(FOLLOWED_MAX + 1).boxed();
        let mut running = by_id(running.try_collect().await?);
        if running.len() > FOLLOWED_MAX && !std::mem::replace(&mut self.has_reported_limit, true) {
            sink.note(format!("following {FOLLOWED_MAX} running jobs at a time; the others appear later")).await;
        }
        for job in running.values() {
            let reader = self.new_reader(job, Mode::Follow).filter(|_| self.followed.len() < FOLLOWED_MAX);
            self.followed.extend(reader);
        }
        for readers in self.followed.chunks_mut(CONCURRENT) {
            poll_all(client, sink, readers, &mut running).await?;
        }
        self.completed.extend(self.followed.iter().filter_map(|reader| Some((reader.job(), reader.completed()?))));
        self.followed.retain(|reader| reader.completed().is_none());
        Ok(())
    }
}

fn by_id(jobs: Vec<JobView>) -> BTreeMap<u64, JobView> {
    jobs.into_iter().map(|job| (job.job_id, job)).collect()
}

/// Polls the readers concurrently, and sends their output in order.
async fn poll_all(
    client: &Client,
    sink: &Sink,
    readers: &mut [Reader],
    jobs: &mut BTreeMap<u64, JobView>,
) -> Result<()> {
    let mut polls = Vec::new();
    for reader in &mut *readers {
        let job = jobs.remove(&reader.job());
        polls.push(reader.poll(client, job));
    }
    let results = join_all(polls).await;
    for reader in readers {
        sink.send(reader.take_parts()).await;
    }
    results.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Content;

    #[test]
    fn a_follower_is_told_of_skipped_attempts() {
        let (mut task, job) =
            (TaskReader::new(6, Mode::Follow), JobView { job_id: 7, attempt: 3, ..JobView::default() });
        let parts = task.new_reader(&job, Mode::Once).unwrap().take_parts();
        assert!(matches!(&parts[0].content, Content::Note(note) if note.contains("skipped attempts 1 to 2")));
        task.completed.insert(7, 2);
        assert!(task.new_reader(&job, Mode::Once).unwrap().take_parts().is_empty());
    }
}
