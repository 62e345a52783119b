//! Side effects of commands, for the node to carry out: records to write, jobs that became ready, signals to workers.
//! All replicas write records; only the leader does the rest. The effects of several commands are collected and written
//! as one batch.

use crate::records::class::ClassId;
use crate::records::ended::EndedTask;
use crate::records::job::{ClassKeyRef, EndedJob, Reason};
use crate::records::rows::Row;
use bytes::{Bytes, BytesMut};
use moso_proto::JobState;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Records wait in blocks of this size, because thousands of small allocations are slow to free on another thread.
const BLOCK_BYTES: usize = 8 << 10;

/// A row of a job's status log. Its record only has the latest change.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub seq: u64,
    pub time_ms: u64,
    pub state: JobState,
    pub attempt: u32,
    /// Owner, worker, operator or "moso".
    pub who: Box<str>,
    pub reason: Reason,
    pub text: Box<str>,
}

/// A message to the worker that holds a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signal {
    pub seq: u64,
    pub attempt: u32,
    pub session: u64,
    /// `true`: the lease has ended, so the worker must stop at once. `false`: the worker must stop the job and report
    /// its end.
    pub gone: bool,
}

/// Effects since the last [`Effects::clear`].
#[derive(Default)]
pub struct Effects {
    /// Jobs whose record was changed or deleted, as the [tables](crate::machine::tables) have marked them. May contain
    /// duplicates.
    pub jobs: Vec<u64>,
    /// Tasks whose record was changed or deleted. May contain duplicates.
    pub tasks: Vec<u64>,
    /// Classes that were created or deleted. May contain duplicates.
    pub classes: Vec<ClassId>,
    /// New bodies: of jobs, and under a task's number the body of an array or the task's dependencies.
    pub bodies: Vec<(u64, Bytes)>,
    pub bodies_dropped: Vec<u64>,
    /// Jobs and arrays that ended without success: number and time. They may run again, so their bodies are kept.
    pub bodies_kept: Vec<(u64, u64)>,
    pub changes: Vec<Change>,
    /// [Attempts](crate::records::job::Attempt) that have ended: number of the job, end time, record.
    pub attempts: Vec<(u64, u64, Bytes)>,
    /// The records that jobs lose because they run again: number, end time, record. The history removes their rows.
    pub earlier_ends: Vec<(u64, u64, Bytes)>,
    /// [Array jobs that ended without a record](crate::records::job::EndedRest): number of the array, end time, record.
    pub ended_rests: Vec<(u64, u64, Bytes)>,
    /// Ended jobs: number, end time, record. If the record is empty, the stored one is deleted.
    pub ended_jobs: Vec<(u64, u64, Bytes)>,
    /// The same for tasks.
    pub ended_tasks: Vec<(u64, u64, Bytes)>,
    /// Those of them that may have [rows in the indexes](crate::records::failure). The store decodes no others.
    pub indexed_tasks: Vec<u64>,
    /// Deleted jobs and tasks whose attempts, earlier ends and status log are deleted too: number, and time of creation.
    pub erased: Vec<(u64, u64)>,
    /// Submissions to remember: id, record.
    pub submissions: Vec<([u8; 16], [u8; 16])>,
    /// Submissions with smaller ids are forgotten.
    pub submissions_below: Option<[u8; 16]>,
    /// Submissions with this id or a larger one are forgotten.
    pub submissions_from: Option<[u8; 16]>,
    /// The shard's time has jumped before the entry's commands.
    pub jump: Option<Jump>,
    /// Changes of [rows](crate::records::rows), in order.
    pub rows: Vec<Row>,
    /// Jobs that became ready, with class and priority.
    pub ready: Vec<(u64, ClassId, i32)>,
    /// Those of them that a worker gave back before they had begun, and that keep their place in their class.
    pub returned: BTreeSet<u64>,
    /// Tasks whose array jobs became ready.
    pub ready_arrays: Vec<u64>,
    /// Tasks whose rank has changed.
    pub ranked: Vec<u64>,
    /// Jobs that wait for a time: Unix ms and number.
    pub timers: Vec<(u64, u64)>,
    pub leased: Vec<u64>,
    /// Jobs that ended: class, state and their number.
    pub outcomes: Vec<(ClassKeyRef, JobState, u32)>,
    /// Tasks whose scouts have started, or one of whose jobs ended before the verdict. May contain duplicates.
    pub scouted: Vec<u64>,
    /// Tasks that wait for other tasks from now on.
    pub pending: Vec<u64>,
    /// Number of jobs that are no longer ready, but are still in the ready index.
    pub unready: u64,
    pub signals: Vec<Signal>,
    /// Buffer in which one record is encoded, and the block that it is then copied to.
    scratch: Vec<u8>,
    block: BytesMut,
    /// The class of the last job that ended, and its encoding. The next job mostly has the same.
    class: Option<ClassKeyRef>,
    class_bytes: Vec<u8>,
}

/// A jump of the shard's time, in either direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Jump {
    pub from_ms: u64,
    pub to_ms: u64,
}

impl Effects {
    /// Makes a record for the archive.
    pub(crate) fn record(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        self.scratch.clear();
        encode(&mut self.scratch);
        self.take_record()
    }

    pub(crate) fn record_of(&mut self, job: &EndedJob) -> Bytes {
        self.encode_class(&job.key);
        self.scratch.clear();
        job.encode_with(|out| out.extend_from_slice(&self.class_bytes), &mut self.scratch);
        self.take_record()
    }

    pub(crate) fn record_of_task(&mut self, task: &EndedTask) -> Bytes {
        self.encode_class(&task.key);
        self.scratch.clear();
        task.encode_with(|out| out.extend_from_slice(&self.class_bytes), &mut self.scratch);
        self.take_record()
    }

    fn encode_class(&mut self, key: &ClassKeyRef) {
        if !self.class.as_ref().is_some_and(|class| Arc::ptr_eq(class, key)) {
            self.class = Some(key.clone());
            self.class_bytes.clear();
            key.encode(&mut self.class_bytes);
        }
    }

    /// Counts jobs that have ended. Those of a command mostly end alike.
    pub(crate) fn count_outcome(&mut self, key: &ClassKeyRef, state: JobState, jobs: u32) {
        match self.outcomes.last_mut() {
            Some(last) if Arc::ptr_eq(&last.0, key) && last.1 == state && last.2 <= u32::MAX - jobs => last.2 += jobs,
            _ => self.outcomes.push((key.clone(), state, jobs)),
        }
    }

    fn take_record(&mut self) -> Bytes {
        if self.scratch.len() > BLOCK_BYTES {
            return std::mem::take(&mut self.scratch).into();
        }
        if self.block.capacity() < self.scratch.len() {
            self.block = BytesMut::with_capacity(BLOCK_BYTES);
        }
        self.block.extend_from_slice(&self.scratch);
        self.block.split().freeze()
    }

    /// Keeps the allocated memory.
    pub fn clear(&mut self) {
        self.jobs.clear();
        self.tasks.clear();
        self.classes.clear();
        self.bodies.clear();
        self.bodies_dropped.clear();
        self.bodies_kept.clear();
        self.changes.clear();
        self.attempts.clear();
        self.earlier_ends.clear();
        self.ended_rests.clear();
        self.ended_jobs.clear();
        self.ended_tasks.clear();
        self.indexed_tasks.clear();
        self.erased.clear();
        self.submissions.clear();
        (self.submissions_below, self.submissions_from, self.jump) = (None, None, None);
        self.rows.clear();
        self.ready.clear();
        self.returned.clear();
        self.ready_arrays.clear();
        self.ranked.clear();
        self.timers.clear();
        self.leased.clear();
        self.outcomes.clear();
        self.scouted.clear();
        self.pending.clear();
        self.unready = 0;
        self.signals.clear();
    }
}
