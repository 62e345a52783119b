//! Reads attempts from a shard's store: those of a job, and those of all jobs.

use crate::local_shards::calls::{From, Page};
use crate::local_shards::query::archive::Archive;
use crate::local_shards::query::{STEP_BYTES, damaged};
use crate::local_shards::query::{ShardQuery, on_disk, written};
use crate::model::views::{self, attempts};
use bytes::Bytes;
use moso_base::clock::{Clock, day_of};
use moso_base::error::Error;
use moso_proto::{JobState, v1};
use moso_queue::leader::select::Filter;
use moso_queue::meta::MetaView;
use moso_queue::records::job::{Attempt, EndedJob};
use moso_queue::{Fault, Job, Machine};
use prost::Message as _;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Of a job's attempts, so many of the latest come with their output and all their errors. A view must fit in a frame
/// between nodes.
const WHOLE_ATTEMPTS: u32 = 100;
/// Records examined for one page.
const STEP_ATTEMPTS: usize = 200;

/// A live job, with what the worker of its running attempt has last said.
pub fn live_job(machine: &Machine, job: &Job, meta: &MetaView, clock: Clock) -> v1::JobView {
    let mut view = views::live_job(machine, job, meta);
    if let Some(progress) = machine.progress(job) {
        (view.heartbeat_ms, view.log_url) = (progress.heartbeat_ms, progress.log_url.into());
    } else if job.state.is_leased() && job.phase > 0 {
        // Only a heartbeat sets the phase.
        view.heartbeat_ms = clock.wall_ms().saturating_sub(clock.mono_ms().saturating_sub(job.beat_ms));
    }
    view
}

fn may_await_retry(job: &v1::JobView) -> bool {
    job.attempt > 0 && job.waits.is_empty() && matches!(job.state.parse(), Ok(JobState::Defined | JobState::Activated))
}

fn note_last_error(job: &mut v1::JobView) {
    if let Some(last) = job.attempts.last().filter(|last| may_await_retry(job) && last.state == JobState::Failed.name())
    {
        let error =
            last.errors.first().map(|error| &error.text).filter(|text| !text.is_empty()).unwrap_or(&last.reason);
        job.waits = format!("will be retried; attempt {} failed: {error}", last.number);
    }
}

impl ShardQuery<'_> {
    /// Adds their last errors to the jobs that await a retry.
    pub(in crate::local_shards::query) async fn with_last_errors(
        &self,
        mut page: Page<v1::JobView>,
    ) -> Result<Page<v1::JobView>, Fault> {
        if !page.items.iter().any(may_await_retry) {
            return Ok(page);
        }
        let archive = self.archive()?;
        written(self.local, self.shard).await?;
        on_disk(move || {
            for job in page.items.iter_mut().filter(|job| may_await_retry(job)) {
                archive.add_attempts(job, moso_proto::JobId(job.job_id).seq(), Vec::new())?;
                let last = job.attempts.pop().filter(|_| !job.waits.is_empty());
                let short = |mut last: v1::Attempt| {
                    last.errors.truncate(1);
                    v1::Attempt { output: Bytes::new(), ..last }
                };
                job.attempts = Vec::from_iter(last.map(short));
            }
            Ok(page)
        })
        .await
    }
}

impl Archive {
    pub fn add_attempts(&self, view: &mut v1::JobView, seq: u64, unwritten: Vec<Bytes>) -> Result<(), Fault> {
        let (mut all, mut damage) = (BTreeMap::new(), None);
        let days = day_of(view.created_ms)..=u16::MAX;
        let days = if view.attempt == 0 { Ok(Vec::new()) } else { self.store.ended_days(days) };
        for day in days.map_err(Error::into_fault)? {
            let read = self.store.attempts(day, seq..seq + 1, |seq, record| {
                match Attempt::decode(seq, record) {
                    Ok(attempt) => self.include(&mut all, &attempt, view.attempt),
                    Err(error) => damage = Some(damaged(error)),
                }
                true
            });
            read.map_err(Error::into_fault)?;
        }
        damage.map_or(Ok(()), Err)?;
        for record in unwritten {
            self.include(&mut all, &Attempt::decode(seq, record).map_err(damaged)?, view.attempt);
        }
        let is_leased = view.state.parse().is_ok_and(JobState::is_leased);
        let has_ended = view.ended_ms > 0 && view.leased_ms >= view.ready_ms.max(1);
        if is_leased || has_ended || view.state == JobState::Finished.name() {
            all.entry(view.attempt).or_insert_with(|| attempts::last(view, &self.meta));
        }
        if let Some(last) = all.get_mut(&view.attempt) {
            view.log_url.clone_from(&last.log_url);
            if last.output == view.output {
                last.output.clear();
            }
        }
        view.attempts = all.into_values().collect();
        note_last_error(view);
        Ok(())
    }

    fn include(&self, all: &mut BTreeMap<u32, v1::Attempt>, attempt: &Attempt, latest: u32) {
        let mut attempt = attempts::job_after(self.shard, attempt, &self.meta).attempts.remove(0);
        if attempt.number + WHOLE_ATTEMPTS < latest {
            attempt.output = Default::default();
            attempt.errors.truncate(1);
        }
        match all.entry(attempt.number) {
            Entry::Vacant(place) => drop(place.insert(attempt)),
            // A late result says how the attempt really ended.
            Entry::Occupied(mut known) if attempt.late => {
                drop(known.insert(v1::Attempt { counted: known.get().counted, ..attempt }));
            }
            Entry::Occupied(_) => {}
        }
    }

    /// A page of the matching attempts that have a record of their own, from a day and a job on.
    pub fn attempts_page(
        &self,
        filter: &Filter,
        first_day: u16,
        (day, seq): (u16, u64),
        limit: usize,
    ) -> Result<Page<v1::JobView>, Fault> {
        let mut page = Page::default();
        let days = self.store.ended_days(day..=u16::MAX).map_err(Error::into_fault)?;
        let numbers = || filter.jobs.iter().chain(&filter.tasks).copied().filter(|_| filter.by_id);
        let named = numbers().min().unwrap_or(0)..numbers().max().unwrap_or(0);
        // The jobs of a task follow each other, so a list of some tasks need not read those of all others.
        let is_beyond = |seq: u64, record: &Bytes| {
            let task = |end: EndedJob| end.step.map_or(end.job.task, |step| step.workflow);
            filter.by_id && Attempt::decode(seq, record.clone()).is_ok_and(|attempt| task(attempt.end) > named.end)
        };
        for of_day in days {
            let jobs = if of_day == day { seq } else { 0 }.max(named.start)..u64::MAX;
            let mut records =
                self.store.first_attempts(of_day, jobs, limit.min(STEP_ATTEMPTS)).map_err(Error::into_fault)?;
            records.truncate(records.partition_point(|(seq, record)| !is_beyond(*seq, record)));
            let mut bytes = 0;
            for of_job in records.chunk_by(|a, b| a.0 == b.0) {
                for (seq, record) in of_job {
                    let attempt = Attempt::decode(*seq, record.clone()).map_err(damaged)?;
                    let mut view = attempts::job_after(self.shard, &attempt, &self.meta);
                    let (end, task) = (&attempt.end, moso_proto::TaskId(view.task_id).seq());
                    let is_named = !filter.by_id || filter.tasks.contains(&task) || filter.jobs.contains(seq);
                    if is_named && filter.state(end.job.state) && filter.ended_job(end) {
                        (view.output, view.attempts[0].output) = Default::default();
                        view.attempts[0].errors.clear();
                        bytes += view.encoded_len();
                        page.items.push(view);
                    }
                }
                page.next = Some(From::Attempts { first_day, day: of_day, seq: of_job[0].0 + 1 });
                if bytes >= STEP_BYTES {
                    break;
                }
            }
            if page.next.is_some() {
                break;
            }
        }
        Ok(page)
    }
}
