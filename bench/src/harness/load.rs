//! Closed loops: submitters send the next batch once the last is acknowledged, workers report a batch and request the
//! next in one frame.

use crate::args::QUEUES_SERVED;
use crate::harness::backlog::{self, Side};
use crate::harness::cluster::namespace::LABEL;
use crate::harness::ledger::Ending;
use crate::harness::mark::{Bodies, Mark};
use crate::harness::pace::Pace;
use crate::harness::run::{Jobs, Run};
use crate::harness::workers::account::{Account, LEASE_WAIT_MS};
use crate::harness::workers::worker::{Work, drive, lease_request};
use anyhow::{Context, Result};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use moso_client::v1::{JobResult, JobSpec, LeaseReply, ResultAck, TaskSpec};
use moso_client::{NodeRef, Session, SessionOptions, Submission, Turn};
use moso_proto::id::{ShardId, name_shard};
use moso_proto::object::{Queue, kind};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use tokio::time::Instant;

const MAKING: usize = 64;

pub struct Load {
    pub queues: Vec<String>,
    pub jobs: u32,
    /// Jobs of one task.
    pub batch: u32,
    pub bodies: Bodies,
    next: AtomicU32,
    /// The shards that get the batches in turns; none: the client chooses.
    shards: Mutex<Vec<u16>>,
    /// Batches a second, counted from the first; `None`: as fast as they are acknowledged.
    rate: Option<f64>,
    pace: OnceLock<Arc<Pace<u32>>>,
}

/// A batch that is to be submitted now.
pub struct Due {
    pub batch: u32,
    /// The time from which its latency counts.
    pub at_us: u64,
    /// With a fixed rate: when the submitter asked for the batch, and when it got it.
    paced: Option<(u64, u64)>,
}

impl Due {
    pub fn acknowledged<C>(self, run: &Run<C>) {
        if let Some((ready_us, sent_us)) = self.paced {
            run.pacing.record(self.at_us, ready_us, sent_us, run.now_us());
        }
    }
}

impl Load {
    pub fn new(queues: Vec<String>, jobs: u32, batch: u32, bodies: Bodies) -> Arc<Load> {
        Load::at_rate(None, queues, jobs, batch, bodies)
    }

    pub fn at_rate(rate: Option<f64>, queues: Vec<String>, jobs: u32, batch: u32, bodies: Bodies) -> Arc<Load> {
        let (next, pace) = (AtomicU32::new(0), OnceLock::new());
        Arc::new(Load { queues, jobs, batch, bodies, next, shards: Mutex::default(), rate, pace })
    }

    pub fn batches(&self) -> u32 {
        self.jobs.div_ceil(self.batch)
    }

    /// The next batch, once it is due.
    pub async fn take<C>(&self, run: &Run<C>) -> Option<Due> {
        run.keep_backlog(Side::Submitters).await;
        let ready_us = run.now_us();
        let Some(rate) = self.rate else {
            let batch = self.next.fetch_add(1, Relaxed);
            return (batch < self.batches()).then_some(Due { batch, at_us: ready_us, paced: None });
        };
        let schedule = (0..self.batches()).map(move |batch| (ready_us + (f64::from(batch) * 1e6 / rate) as u64, batch));
        let pace = self.pace.get_or_init(|| Pace::start(run.moment(0).into_std(), schedule));
        let (at_us, batch) = pace.next().await?;
        Some(Due { batch, at_us, paced: Some((ready_us, run.now_us())) })
    }

    /// A batch as one task. Its bodies contain the time at which it is due.
    pub fn submission(&self, run: u32, batch: u32, intended_us: u64) -> Jobs {
        let bodies = self.make(run, batch, intended_us);
        let count = bodies.len() as u32;
        let jobs = bodies.into_iter().map(|body| JobSpec { body, ..JobSpec::default() });
        let submission = Submission::new(task(&self.queues[self.queue_of(batch)])).jobs(jobs.collect());
        let shards = self.shards.lock().unwrap_or_else(PoisonError::into_inner);
        if shards.is_empty() {
            return (submission, count);
        }
        let id = to_one_of(submission.id(), &shards, batch as usize);
        (submission.with_id(id), count)
    }

    pub fn make(&self, run: u32, batch: u32, intended_us: u64) -> Vec<Bytes> {
        let count = self.batch.min(self.jobs - batch * self.batch);
        self.bodies.make(Mark { run, record: batch, intended_us }, count)
    }

    pub fn set_shards(&self, shards: Vec<u16>) {
        *self.shards.lock().unwrap_or_else(PoisonError::into_inner) = shards;
    }

    pub fn queue_of(&self, batch: u32) -> usize {
        batch as usize % self.queues.len()
    }
}

/// Makes a submission's id lead to the shard whose turn it is. Without shards, it leads to any.
pub fn to_one_of(id: [u8; 16], shards: &[u16], turn: usize) -> [u8; 16] {
    turn.checked_rem(shards.len()).map_or(id, |at| name_shard(id, ShardId(shards[at])))
}

pub fn task(queue: &str) -> TaskSpec {
    TaskSpec {
        name: "bench".to_owned(),
        queue: queue.to_owned(),
        owner: "bench".to_owned(),
        group: "bench".to_owned(),
        label: LABEL.to_owned(),
        priority: 1_000,
        body_type: "bench".to_owned(),
        retry: Some(moso_client::v1::RetryPolicy::without_delay(0)),
        ..TaskSpec::default()
    }
}

/// `prefix-1`, `prefix-2`, …
pub fn queue_names(prefix: &str, count: u32) -> Vec<String> {
    (1..=count).map(|n| format!("{prefix}-{n}")).collect()
}

/// Creates the queues, or changes those that exist.
pub async fn make_queues(run: &Run, names: &[String], queue: &Queue) -> Result<()> {
    let make = async |name: &String| {
        run.client.put_object(kind::QUEUE, name, queue, None).await.with_context(|| format!("queue {name}"))
    };
    futures::stream::iter(names).map(make).buffer_unordered(MAKING).try_for_each(|_| async { Ok(()) }).await
}

/// The queues that one of `sessions` worker sessions serves: all, if they are few.
pub fn served(queues: &[String], index: usize, sessions: usize) -> &[String] {
    if queues.len() <= QUEUES_SERVED as usize {
        return queues;
    }
    let first = index * queues.len() / sessions;
    // With more sessions than needed, neighbours share queues.
    &queues[first..(first + QUEUES_SERVED as usize).min(queues.len())]
}

pub async fn submit_all(run: Arc<Run>, load: Arc<Load>) -> Result<()> {
    while let Some(due) = load.take(&run).await {
        if run.is_stopped() {
            break;
        }
        run.submit(load.submission(run.number, due.batch, due.at_us), due.at_us).await?;
        due.acknowledged(&run);
    }
    Ok(())
}

/// Leases up to `max_jobs` jobs, reports them finished with the next request, and so on until the run stops.
pub async fn finish_all(run: Arc<Run>, index: usize, mut queues: Vec<String>, max_jobs: u32) -> Result<()> {
    let shift = index % queues.len();
    queues.rotate_left(shift);
    let options = SessionOptions { worker: format!("bench-{index}"), node: Some(NodeRef::Index(index)) };
    let mut session = run.client.session(options).await.context("cannot open a session")?;
    let (account, results) = (Account::new(run.clone()), Vec::new());
    let mut finisher = Finisher { run: run.clone(), account, queues, max_jobs, results, is_paused: false };
    drive(&mut session, &mut finisher, run.stopped()).await?;
    // A failure to close the session does not affect the result.
    let _ = session.close().await;
    Ok(())
}

/// A worker whose jobs end as soon as they are leased.
struct Finisher {
    run: Arc<Run>,
    account: Account,
    queues: Vec<String>,
    max_jobs: u32,
    results: Vec<JobResult>,
    /// The last turn requested no jobs, because the backlog was too small.
    is_paused: bool,
}

impl Work for Finisher {
    fn turn(&mut self, session: &Session) -> Turn {
        if session.awaits_lease() {
            return self.account.settle(session, 0, std::iter::empty()).unwrap_or_default();
        }
        self.is_paused = self.run.backlog.get().is_some_and(|backlog| backlog.pauses(Side::Workers, &self.run.ledger));
        let lease = (!self.is_paused).then(|| lease_request(&self.queues, self.max_jobs, LEASE_WAIT_MS));
        Turn { results: std::mem::take(&mut self.results), lease, ..Turn::default() }
    }

    fn wakes_at(&self, session: &Session) -> Option<Instant> {
        if self.is_paused { Some(Instant::now() + backlog::POLL) } else { self.account.settles_at(session) }
    }

    fn on_leases(&mut self, session: &Session, reply: LeaseReply) -> Result<()> {
        let held = self.account.on_leases(session, reply, &mut self.results)?.unwrap_or_default();
        let now_us = self.run.now_us();
        self.results.extend(held.iter().map(|job| self.account.report(job, Ending::Finished, now_us)));
        Ok(())
    }

    fn on_results(&mut self, _: &Session, ack: ResultAck) {
        self.account.on_results(ack);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_batch_that_is_taken_late_keeps_its_due_time() {
        let (run, load) = (Run::new((), None), Load::at_rate(Some(1e3), queue_names("q", 1), 2, 1, Bodies::new(1, 24)));
        let first = load.take(&run).await.unwrap();
        tokio::time::sleep_until(run.moment(first.at_us + 20_000)).await;
        assert_eq!(load.take(&run).await.unwrap().at_us, first.at_us + 1_000);
        assert!(load.take(&run).await.is_none());
    }

    #[test]
    fn every_queue_is_served() {
        for (queues, sessions) in [(1, 16), (8, 16), (11, 16), (100, 16), (1_000, 100), (1_003, 101)] {
            let names = queue_names("q", queues);
            let all: std::collections::BTreeSet<&String> =
                (0..sessions).flat_map(|index| served(&names, index, sessions)).collect();
            assert_eq!(all.len(), names.len(), "{queues} queues, {sessions} sessions");
        }
    }
}
