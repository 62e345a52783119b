//! Rows about the batch jobs in which PanDA's pilots run, which Harvester calls workers.
//!
//! What is known of an attempt's batch job lies with the job. Harvester reports a worker before it has a job, and mostly
//! does not know which jobs it takes. So the last report, and the list of its attempts, lie in a shard that the worker's
//! name chooses.
//!
//! ```text
//! the worker's shard  60 | name 0                            its last report
//!                     61 | name 0 | job id | attempt u32     an attempt that it took
//! the job's shard     62 | job id | attempt u32 | source u8  what one source has said of an attempt's batch job
//!                     63 | name 0 | job id                   by worker or batch id
//!                     65 | job id | attempt u32              the end of the output of an attempt without a result
//! both                64 | time | key                        when a leader last found that a row is needed
//! ```
//!
//! Each source has a row of its own, so no writer has to read what another one wrote.
//!
//! The output of a lost attempt is among these rows because it, too, arrives after its job has ended, and is deleted with it.

use super::{Row, named, numbered, with};
use crate::base::codec::encode_value;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;

const WORKER: u8 = 0x60;
const TOOK: u8 = 0x61;
const ATTEMPT: u8 = 0x62;
const NAMED: u8 = 0x63;
const CHECKED: u8 = 0x64;
const LOST_OUTPUT: u8 = 0x65;

/// Who has described an attempt's batch job. What a later source says replaces what an earlier one has said.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Source {
    /// The request for the job, with what Harvester had reported by then.
    Lease,
    Pilot,
    Harvester,
}

/// The key of a row. Jobs are named by their ids.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Key {
    Worker(Box<str>),
    Took { worker: Box<str>, job: u64, attempt: u32 },
    Attempt { job: u64, attempt: u32, source: Source },
    Named { name: Box<str>, job: u64 },
    LostOutput { job: u64, attempt: u32 },
}

impl Key {
    pub fn bytes(&self) -> Vec<u8> {
        match self {
            Key::Worker(name) => named(WORKER, &[name]),
            Key::Took { worker, job, attempt } => {
                with(with(named(TOOK, &[worker]), &job.to_be_bytes()), &attempt.to_be_bytes())
            }
            Key::Attempt { job, attempt, source } => {
                with(with(numbered(ATTEMPT, *job), &attempt.to_be_bytes()), &[*source as u8])
            }
            Key::LostOutput { job, attempt } => with(numbered(LOST_OUTPUT, *job), &attempt.to_be_bytes()),
            Key::Named { name, job } => with(named(NAMED, &[name]), &job.to_be_bytes()),
        }
    }
}

/// The keys that begin with a name.
fn of_name(kind: u8, name: &str) -> Range<Vec<u8>> {
    named(kind, &[name])..with(with(vec![kind], name.as_bytes()), &[1])
}

pub fn taken_by(worker: &str) -> Range<Vec<u8>> {
    of_name(TOOK, worker)
}

/// Job and attempt in a key of [`taken_by`].
pub fn attempt_of(key: &[u8]) -> (u64, u32) {
    let (job, attempt) = key.split_last_chunk().map_or((key, 0), |(job, attempt)| (job, u32::from_be_bytes(*attempt)));
    (super::last_number(job), attempt)
}

pub fn of_job(job: u64) -> Range<Vec<u8>> {
    numbered(ATTEMPT, job)..numbered(ATTEMPT, job.saturating_add(1))
}

pub fn lost_output_of(job: u64) -> Range<Vec<u8>> {
    numbered(LOST_OUTPUT, job)..numbered(LOST_OUTPUT, job.saturating_add(1))
}

/// The keys end with the job's id.
pub fn jobs_named(name: &str) -> Range<Vec<u8>> {
    of_name(NAMED, name)
}

/// The values are [`Checked`].
pub fn checked_before(time_ms: u64) -> Range<Vec<u8>> {
    numbered(CHECKED, 0)..numbered(CHECKED, time_ms)
}

/// Says that a row was still needed at a time. Each row has one, by which it is deleted in the end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Checked {
    pub key: Key,
    /// When the row was first written, Unix ms.
    pub since_ms: u64,
    pub time_ms: u64,
}

impl Checked {
    fn row_key(&self) -> Vec<u8> {
        with(numbered(CHECKED, self.time_ms), &self.key.bytes())
    }

    fn row(&self) -> Row {
        Row::Put(self.row_key(), encode_value(self).into())
    }
}

/// A change of these rows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// New rows. A value is an encoded `BatchJob` of the API, the output of a lost attempt, or empty in an index.
    pub add: Vec<(Key, Bytes)>,
    pub replace: Vec<(Key, Bytes)>,
    /// Rows that are still needed.
    pub keep: Vec<Checked>,
    pub delete: Vec<Checked>,
}

impl Change {
    pub(crate) fn write(self, now_ms: u64, rows: &mut Vec<Row>) {
        for (key, value) in self.add {
            rows.push(Row::Put(key.bytes(), value));
            rows.push(Checked { key, since_ms: now_ms, time_ms: now_ms }.row());
        }
        rows.extend(self.replace.into_iter().map(|(key, value)| Row::Put(key.bytes(), value)));
        for old in self.keep {
            rows.extend([Row::Delete(old.row_key()), Checked { time_ms: now_ms, ..old }.row()]);
        }
        for old in self.delete {
            rows.extend([Row::Delete(old.row_key()), Row::Delete(old.key.bytes())]);
        }
    }
}

/// What the cluster knows of one of Harvester's workers.
#[derive(Clone, Debug, Default)]
pub struct KnownWorker {
    /// Harvester's last report.
    pub report: Option<moso_proto::v1::BatchJob>,
    /// The jobs and attempts that its pilot has asked for.
    pub attempts: Vec<(u64, u32)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_finds_only_its_own_rows() {
        let took = |worker: &str| Key::Took { worker: worker.into(), job: u64::MAX, attempt: 3 }.bytes();
        assert!(taken_by("h/7").contains(&took("h/7")));
        assert!(["h/77", "h/", "h/8"].iter().all(|other| !taken_by("h/7").contains(&took(other))));
        assert_eq!(attempt_of(&took("h/7")), (u64::MAX, 3));
    }
}
