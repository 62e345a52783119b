//! Waits until some of the given jobs have ended, and reads what they have returned.

use crate::local_shards::calls::Awaited;
use crate::local_shards::query::{Archive, STEP_IDS, ShardCall, ShardQuery, damaged, on_disk, peek};
use crate::model::views;
use bytes::Bytes;
use moso_base::error::Error;
use moso_proto::{Code, JobState, ShardId, v1};
use moso_queue::Fault;
use moso_queue::meta::MetaView;
use moso_queue::records::job::EndedJob;
use prost::Message as _;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum wait, which must end before a call between nodes times out.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The end of any job of the shard wakes the call. After a look in vain, it rests for a part of its age, but at most this
/// long, so that a busy shard is not asked at every end.
const REST_MAX: Duration = Duration::from_millis(250);
const REST_PART: u32 = 4;
/// A reply ends once it exceeds this size, bytes.
const REPLY_BYTES: usize = 256 << 10;
/// It also ends once its jobs' records exceed this size, because an output or a value keeps its whole record in memory.
const HELD_BYTES: usize = 8 << 20;
/// Maximum number of records that are read at once. With the largest values and details, they have 42 MiB.
const READ_JOBS: usize = 128;

type Records = std::collections::BTreeMap<u64, Bytes>;

impl Awaited {
    fn check(&self, job_id: u64, owner: &str) -> Result<(), Fault> {
        match self.owner.as_ref().filter(|caller| *caller != owner) {
            Some(caller) => {
                let text =
                    format!("user {caller} may not read the return value of job {job_id}: it belongs to {owner}");
                Err(Fault::new(Code::Forbidden, text))
            }
            None => Ok(()),
        }
    }
}

impl ShardQuery<'_> {
    async fn awaited(&self, awaited: Awaited) -> Result<v1::JobEnds, Fault> {
        let slot = self.local.node_state.shard(self.shard).ok_or_else(|| Fault::not_leader(self.shard))?;
        let began = Instant::now();
        let deadline = began + WAIT_MAX.min(Duration::from_millis(awaited.wait_ms.into()));
        loop {
            // Before the look, so that no end is missed.
            let ended = slot.ended.notified();
            let jobs = self.ends_among(&awaited).await?;
            if !jobs.is_empty() || Instant::now() >= deadline {
                return Ok(v1::JobEnds { jobs });
            }
            // The timer counts whole milliseconds, which a single short job would notice.
            if let rest @ 1.. = (began.elapsed() / REST_PART).min(REST_MAX).as_millis() as u64 {
                tokio::time::sleep(Duration::from_millis(rest)).await;
            }
            if tokio::time::timeout_at(deadline, ended).await.is_err() {
                return Ok(v1::JobEnds::default());
            }
        }
    }

    async fn ends_among(&self, awaited: &Awaited) -> Result<Vec<v1::JobEnd>, Fault> {
        let (all, archive) = (awaited.jobs.clone().into_iter().flatten(), self.archive()?);
        let read = peek(self.local, self.shard, |s| {
            let mut gone: Vec<u64> = all.filter(|&seq| !s.machine.is_live(seq)).collect();
            gone.sort_unstable();
            let ended = if gone.is_empty() { &[] } else { s.volatile.unwritten().ended_jobs() };
            let ended = ended.iter().filter(|(seq, ..)| gone.binary_search(seq).is_ok());
            let unwritten: Records = ended.map(|(seq, _, record)| (*seq, record.clone())).collect();
            (gone, unwritten)
        });
        let (gone, unwritten) = read.await?;
        if gone.is_empty() {
            return Ok(Vec::new());
        }
        let asked = awaited.clone();
        let (mut ends, missing) = on_disk(move || archive.ends(&gone, &unwritten, &asked)).await?;
        // Jobs of an array that were closed before they had a record, and those that were just started again.
        for seq in missing.into_iter().take(STEP_IDS) {
            let job_id = ShardId(self.shard).id(seq);
            match self.job(seq, false).await {
                Ok(view) if view.ended_ms > 0 && view.leased_ms == 0 => {
                    awaited.check(job_id, &view.owner)?;
                    ends.push(v1::JobEnd { job_id, state: view.state, reason: view.reason, ..v1::JobEnd::default() });
                }
                Ok(_) => {}
                Err(fault) if fault.code == Code::NotFound => {
                    ends.push(v1::JobEnd { job_id, reason: fault.message, ..v1::JobEnd::default() });
                }
                Err(fault) => return Err(fault),
            }
        }
        ends.sort_unstable_by_key(|end| end.job_id);
        Ok(ends)
    }
}

impl Archive {
    /// The ends of as many of these jobs as fit into a reply, and the jobs that have no record.
    fn ends(&self, jobs: &[u64], unwritten: &Records, asked: &Awaited) -> Result<(Vec<v1::JobEnd>, Vec<u64>), Fault> {
        let (mut ends, mut missing, mut bytes, mut held) = (Vec::new(), Vec::new(), 0, 0);
        for run in jobs.chunk_by(|a, b| a + 1 == *b).flat_map(|run| run.chunks(READ_JOBS)) {
            let records = match run.iter().all(|seq| unwritten.contains_key(seq)) {
                true => Vec::new(),
                false => self.store.ended_among(run[0]..run[0] + run.len() as u64).map_err(Error::into_fault)?,
            };
            // A job that ran again has a record on each day on which it ended, the latest last.
            let mut records: Records = records.into_iter().collect();
            for &seq in run {
                let record = unwritten.get(&seq).cloned().or_else(|| records.remove(&seq));
                let Some(record) = record.filter(|record| !record.is_empty()) else {
                    missing.push(seq);
                    continue;
                };
                held += record.len();
                let ended = EndedJob::decode(seq, record).map_err(damaged)?;
                asked.check(self.shard.id(seq), &ended.key.owner)?;
                let end = job_end(self.shard, &ended, &self.meta);
                bytes += end.encoded_len();
                ends.push(end);
                if bytes >= REPLY_BYTES || held >= HELD_BYTES {
                    return Ok((ends, missing));
                }
            }
        }
        Ok((ends, missing))
    }
}

/// How a job has ended, including what only its owner may see.
pub fn job_end(shard: ShardId, ended: &EndedJob, meta: &MetaView) -> v1::JobEnd {
    let (printed, value) = ended.report.printed_and_returned();
    let (job_id, output) = (shard.id(ended.job.seq), if value.is_some() { Bytes::new() } else { printed });
    let end = v1::JobEnd { job_id, state: ended.job.state.to_string(), output, value, ..v1::JobEnd::default() };
    if ended.job.state == JobState::Finished {
        return end;
    }
    let v1::JobView { reason, errors, .. } = views::ended_job(shard, ended, meta);
    v1::JobEnd { reason, errors, ..end }
}

impl ShardCall for Awaited {
    async fn run(self, asked: ShardQuery<'_>) -> Result<v1::JobEnds, Fault> {
        asked.awaited(self).await
    }
}
