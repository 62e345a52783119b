//! Encodes the machine's records, which the node writes after each batch, and loads them at the start.

use super::Machine;
use super::tables::Loading;
use crate::base::codec::{Get, Put};
use crate::base::error::Error;
use crate::records::class::ClassId;
use crate::records::job::Job;
use crate::records::rows;
use crate::records::task::Task;
use bytes::Bytes;
use moso_proto::ShardId;
use std::fmt;

/// Clock and counters, written with every batch.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct MetaRecord {
    /// Time of the newest entry.
    pub now_ms: u64,
    pub next_seq: u64,
    /// Jobs that have ended so far.
    pub ended_jobs: u64,
    /// Older submissions are no longer recognised.
    pub dedup_floor_ms: u64,
    /// The shard's feature level; 0: it has not recorded one. Then this and `rounds` are not written.
    pub level: u32,
    /// How often ended jobs have run again.
    pub rounds: u64,
}

impl fmt::Debug for MetaRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MetaRecord { now_ms, next_seq, ended_jobs, dedup_floor_ms, level, rounds } = self;
        let mut out = f.debug_struct("MetaRecord");
        out.field("now_ms", now_ms).field("next_seq", next_seq).field("ended_jobs", ended_jobs);
        out.field("dedup_floor_ms", dedup_floor_ms);
        if *level > 0 {
            out.field("level", level).field("rounds", rounds);
        }
        out.finish()
    }
}

impl MetaRecord {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(32);
        for number in [self.now_ms, self.next_seq, self.ended_jobs, self.dedup_floor_ms] {
            out.put_u64(number);
        }
        if self.level > 0 {
            out.put_u32(self.level);
            out.put_u64(self.rounds);
        }
        out
    }

    pub fn decode(bytes: Bytes) -> Result<Self, Error> {
        let mut get = Get::new(bytes, "shard record");
        let (now_ms, next_seq, ended_jobs, dedup_floor_ms) = (get.u64()?, get.u64()?, get.u64()?, get.u64()?);
        let (level, rounds) = match get.left() {
            0 => (0, 0),
            _ => match get.u32()? {
                0 => return Err(get.damaged()),
                level => (level, get.u64()?),
            },
        };
        let record = MetaRecord { now_ms, next_seq, ended_jobs, dedup_floor_ms, level, rounds };
        get.end()?;
        Ok(record)
    }
}

impl Machine {
    pub fn meta_record(&self) -> MetaRecord {
        MetaRecord {
            now_ms: self.now_ms,
            next_seq: self.next_seq,
            ended_jobs: self.ended_jobs,
            dedup_floor_ms: self.dedup_floor_ms,
            level: self.level.0,
            rounds: self.rounds,
        }
    }

    /// Encodes a live job's record. `false`: the job has ended, and its record must be deleted.
    pub fn encode_job(&self, seq: u64, out: &mut Vec<u8>) -> bool {
        let Some(job) = self.jobs.get(seq) else { return false };
        let holder = if job.state.is_leased() { self.worker(job.session) } else { "" };
        job.encode(holder, out);
        true
    }

    /// Encodes a live task's record. `false`: delete it.
    pub fn encode_task(&self, seq: u64, out: &mut Vec<u8>) -> bool {
        let Some(task) = self.tasks.get(seq) else { return false };
        task.encode(out);
        true
    }

    /// Encodes a class's record. `false`: delete it.
    pub fn encode_class(&self, id: ClassId, out: &mut Vec<u8>) -> bool {
        let Some(class) = self.classes.find(id) else { return false };
        class.key.encode(out);
        true
    }

    /// Creates a machine from stored records. Load the classes first, then tasks, jobs, submissions and rows.
    pub fn load(shard: ShardId, record: MetaRecord) -> Self {
        let mut machine = Machine::new(shard);
        machine.now_ms = record.now_ms;
        machine.next_seq = record.next_seq.max(1);
        machine.ended_jobs = record.ended_jobs;
        machine.dedup_floor_ms = record.dedup_floor_ms;
        (machine.level.0, machine.rounds) = (record.level, record.rounds);
        machine
    }

    pub fn load_class(&mut self, id: u32, bytes: Bytes) -> Result<(), Error> {
        self.classes.load(ClassId(id), bytes, Loading)
    }

    /// The task's class must be loaded. `body` reads the body under the task's number, and is only called if the task
    /// has dependencies.
    pub fn load_task(&mut self, seq: u64, bytes: Bytes, body: impl FnOnce() -> Option<Bytes>) -> Result<(), Error> {
        let mut task = Task::decode_with_body(seq, bytes, body)?;
        let damaged = Error::Damaged { what: "task record", at: 0 };
        let end = task.first().saturating_add(u64::from(task.jobs));
        if task.classes().any(|class| self.classes.find(class).is_none())
            || end > self.next_seq
            || self.tasks.contains(seq)
            || task.ended() + task.rest_len() > task.jobs
        {
            return Err(damaged);
        }
        let rest = task.rest_len();
        task.counts[task.rest_state as usize] += rest;
        for (class, jobs) in task.rest_by_class() {
            self.classes.retain(class);
            self.classes.counts_mut(class)[task.rest_state as usize] += jobs;
        }
        self.unmade += u64::from(rest);
        self.task_bytes += task.memory_bytes();
        self.tallies.update_array(seq, Some(&task));
        self.tasks.load(task, Loading);
        Ok(())
    }

    /// The job's class and task must be loaded.
    pub fn load_job(&mut self, seq: u64, bytes: Bytes) -> Result<(), Error> {
        let (job, worker) = Job::decode(seq, bytes)?;
        let damaged = Error::Damaged { what: "job record", at: 0 };
        if self.classes.find(job.class).is_none() || self.jobs.get(seq).is_some() || job.state.is_final() {
            return Err(damaged);
        }
        let task = self.tasks.get(job.task).ok_or(damaged.clone())?;
        let position = task.position(seq).ok_or(damaged.clone())?;
        if task.is_unmade(position) || task.counts.iter().sum::<u32>() >= task.jobs {
            return Err(damaged);
        }
        self.tasks.count_loaded(job.task, job.state, Loading);
        self.classes.retain(job.class);
        self.classes.counts_mut(job.class)[job.state as usize] += 1;
        if job.state.is_leased() {
            self.holders.retain(job.session, &worker);
        }
        self.tallies.add(&job);
        self.jobs.load(job, Loading);
        Ok(())
    }

    /// Loads one of the rows in [`rows::loaded`]. The tasks must be loaded.
    pub fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        match key.first() {
            Some(&rows::WORKFLOW) => {
                let seq = self.workflows.load(key, value, Loading)?;
                if !self.steps(seq).is_some_and(|steps| steps.workflow.seq == seq && steps.are_in_order()) {
                    return Err(Error::Damaged { what: "workflow record", at: 0 });
                }
                self.by_owner.insert((self.workflows[&seq].owner.clone(), seq));
                self.index_due(seq);
            }
            Some(&rows::NOTICES) => {
                let task = self.notices.load(key, value, Loading)?;
                self.index_notices(task);
            }
            Some(&rows::SCHEDULE) => {
                let key = self.schedules.load(key, value, Loading)?;
                self.index_schedule(key);
            }
            Some(&rows::USAGE) => drop(self.usage.load(key, value, Loading)?),
            Some(&rows::QUEUE_USE) => drop(self.queue_use.load(key, value, Loading)?),
            Some(&rows::RETENTION) => self.retention.load(key, value, Loading)?,
            Some(&rows::HOME) => self.home.load(key, value, Loading)?,
            Some(&rows::CLAIM) => drop(self.claims.load(key, value, Loading)?),
            Some(&rows::JUMPS) => self.jumps.load(key, value, Loading)?,
            Some(&rows::SETBACKS) => drop(self.setbacks.load(key, value, Loading)?),
            Some(&rows::FAILED_STARTS) => drop(self.failed_starts.load(key, value, Loading)?),
            Some(&rows::REOPENED) => drop(self.reopened.load(key, value, Loading)?),
            Some(&rows::REMADE) => drop(self.remade.load(key, value, Loading)?),
            Some(&rows::PROGRESS) => drop(self.logged.load(key, value, Loading)?),
            _ => self.counters.load(key, value, Loading)?,
        }
        Ok(())
    }

    pub fn load_submission(&mut self, submission: [u8; 16], record: [u8; 16]) {
        self.known.load(submission, record, Loading);
    }
}
