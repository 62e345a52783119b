//! Reads and writes what a shard led here knows of [batch jobs](moso_queue::records::rows::batch). Every call may be repeated.

use crate::local_shards::calls::{FindByBatchJob, GetBatchWorkers, PutBatchRows, StoredWorker};
use crate::local_shards::local::LocalShards;
use crate::local_shards::query::archive::ALL_DAYS;
use crate::local_shards::query::peeked::{Peeked, Wanted, peek_store};
use crate::local_shards::query::{ShardCall, ShardQuery, damaged, kept_since_ms, on_disk, on_reactor, store_of};
use bytes::Bytes;
use moso_base::error::Error;
use moso_proto::{Code, JobId, v1};
use moso_queue::Fault;
use moso_queue::base::codec::decode_value;
use moso_queue::base::limits::ATTEMPTS_MAX;
use moso_queue::meta::limits::DAY_MS;
use moso_queue::records::command::{Command, Update};
use moso_queue::records::rows;
use moso_queue::records::rows::batch::{self, Change, Checked, Key};
use moso_store::keys::EndedKind;
use moso_store::state::StateStore;
use prost::Message as _;

/// Maximum number of attempts of one worker that are followed, and of the jobs that one shard finds by a name.
pub const BATCH_JOB_ATTEMPTS_MAX: usize = 10_000;
/// Rows that one step of the clean-up looks at.
const SWEEP_ROWS: usize = 1_000;
/// How long a worker is remembered whose end nobody reports, ms. No batch system lets a job run longer.
const WORKER_LIFE_MS: u64 = 30 * DAY_MS;

pub fn decode_batch_job(bytes: Bytes) -> Result<v1::BatchJob, Fault> {
    v1::BatchJob::decode(bytes).map_err(unreadable)
}

fn unreadable(error: prost::DecodeError) -> Fault {
    Fault::new(Code::Internal, format!("the record of a batch job is damaged: {error}"))
}

impl Peeked {
    /// The batch jobs of a job's attempts, in their order.
    pub fn batch_jobs(&self, job: u64) -> Result<Vec<v1::BatchJob>, Fault> {
        let rows = self.first(batch::of_job(job), 3 * ATTEMPTS_MAX as usize)?;
        let mut all = Vec::new();
        // The keys of an attempt differ only in their last byte, the source.
        for sources in rows.chunk_by(|(a, _), (b, _)| a[..a.len() - 1] == b[..b.len() - 1]) {
            let mut merged = v1::BatchJob::default();
            sources.iter().try_for_each(|(_, value)| merged.merge(value.clone())).map_err(unreadable)?;
            all.push(merged);
        }
        Ok(all)
    }
}

fn report_key(worker: &str) -> Vec<u8> {
    Key::Worker(worker.into()).bytes()
}

fn worker(peeked: &Peeked, name: &str) -> Result<StoredWorker, Fault> {
    let took = peeked.last(batch::taken_by(name), BATCH_JOB_ATTEMPTS_MAX)?;
    Ok((peeked.row(&report_key(name))?, took.iter().map(|(key, _)| batch::attempt_of(key)).collect()))
}

fn differences(peeked: &Peeked, rows: Vec<(Key, Bytes)>) -> Result<Change, Fault> {
    let mut change = Change::default();
    for (key, value) in rows {
        match peeked.row(&key.bytes())? {
            None => change.add.push((key, value)),
            Some(stored) if stored != value => change.replace.push((key, value)),
            Some(_) => {}
        }
    }
    Ok(change)
}

async fn propose(local: &LocalShards, shard: u16, change: Change) -> Result<(), Fault> {
    if change != Change::default() {
        local.command(shard, Command::Update(Box::new(Update::BatchJobs(change))).to_bytes().into()).await?;
    }
    Ok(())
}

/// Looks at some of the rows that nobody has looked at for `span_ms`, and deletes those that are no longer needed. `true`:
/// there may be more.
pub async fn sweep_batch_jobs(local: &LocalShards, shard: u16, span_ms: u64) -> Result<bool, Fault> {
    let (store, before_ms) = (store_of(local, shard)?, kept_since_ms(local, shard, span_ms).await?);
    let reader = store.clone();
    let due = on_disk(move || {
        let rows = reader.first_keyed(batch::checked_before(before_ms), SWEEP_ROWS).map_err(Error::into_fault)?;
        rows.iter().map(|(_, row)| decode_value(row, "batch job record").map_err(damaged)).collect()
    });
    let due: Vec<Checked> = due.await?;
    if due.is_empty() {
        return Ok(false);
    }
    let (more, oldest_ms) = (due.len() == SWEEP_ROWS, kept_since_ms(local, shard, WORKER_LIFE_MS).await?);
    // Live jobs first: one that ends in between is in the archive by then.
    let due = on_reactor(local, shard, move |s| {
        let is_live = |row: &Checked| job_of(&row.key).is_some_and(|job| s.machine.job(job.seq()).is_some());
        due.into_iter().map(|row| (is_live(&row), row)).collect::<Vec<_>>()
    });
    let due = due.await?;
    let change = on_disk(move || {
        let mut change = Change::default();
        for (is_live, row) in due {
            let is_needed = is_live || is_needed(&store, &row, oldest_ms)?;
            if is_needed { &mut change.keep } else { &mut change.delete }.push(row);
        }
        Ok(change)
    });
    propose(local, shard, change.await?).await?;
    Ok(more)
}

/// The job of this shard with which a row stays.
fn job_of(key: &Key) -> Option<JobId> {
    match *key {
        Key::Attempt { job, .. } | Key::Named { job, .. } | Key::LostOutput { job, .. } => Some(JobId(job)),
        Key::Worker(_) | Key::Took { .. } => None,
    }
}

/// Whether the archive has a row's job, or its worker may still be running.
fn is_needed(store: &StateStore, row: &Checked, oldest_ms: u64) -> Result<bool, Fault> {
    match &row.key {
        Key::Worker(worker) | Key::Took { worker, .. } => {
            let report = store.keyed(&report_key(worker)).map_err(Error::into_fault)?;
            let report = report.map(decode_batch_job).transpose()?;
            Ok(row.since_ms >= oldest_ms && report.is_some_and(|report| !report.has_ended()))
        }
        Key::Attempt { job, .. } | Key::Named { job, .. } | Key::LostOutput { job, .. } => {
            Ok(store.ended(EndedKind::Job, JobId(*job).seq(), ALL_DAYS).map_err(Error::into_fault)?.is_some())
        }
    }
}

impl ShardCall for GetBatchWorkers {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Vec<StoredWorker>, Fault> {
        let wanted = Wanted {
            ranges: self.names.iter().map(|name| batch::taken_by(name)).collect(),
            ..Wanted::rows(self.names.iter().map(|name| report_key(name)))
        };
        peek_store(asked.local, asked.shard, wanted, move |peeked| {
            self.names.iter().map(|name| worker(peeked, name)).collect()
        })
        .await
    }
}

impl ShardCall for PutBatchRows {
    async fn run(self, asked: ShardQuery<'_>) -> Result<(), Fault> {
        let wanted = Wanted::rows(self.rows.iter().map(|(key, _)| key.bytes()));
        let change = peek_store(asked.local, asked.shard, wanted, move |peeked| differences(peeked, self.rows)).await?;
        propose(asked.local, asked.shard, change).await
    }
}

impl ShardCall for FindByBatchJob {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Vec<u64>, Fault> {
        let (keys, limit) = (batch::jobs_named(&self.name), BATCH_JOB_ATTEMPTS_MAX + 1);
        let wanted = Wanted::ranges([keys.clone()]);
        let rows = peek_store(asked.local, asked.shard, wanted, move |peeked| peeked.first(keys, limit)).await?;
        Ok(rows.iter().map(|(key, _)| rows::last_number(key)).collect())
    }
}
