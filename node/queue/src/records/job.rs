//! The record of a live job, which is small. The body is stored separately.

mod attempt;
mod rest;
mod short;
mod value;

pub use attempt::{Attempt, Progress};
pub use rest::EndedRest;
pub use value::Value;

use crate::base::codec::{Get, Put};
use crate::base::error::Error;
use crate::records::class::ClassId;
use bytes::Bytes;
use moso_proto::JobState;
use moso_proto::step::Role;
use moso_proto::v1::JobCause;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Why a job is in its state. Also the sub-status of ended jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Reason {
    #[default]
    None = 0,
    /// Waits for jobs on which it depends.
    Parents = 1,
    /// Waits for its start time.
    NotBefore = 2,
    BackOff = 3,
    /// Held by a user or operator.
    Held = 4,
    /// A job on which it depends did not finish.
    ParentFailed = 5,
    /// Its expiry date passed before it ran.
    Expired = 6,
    /// More jobs of the task failed than allowed.
    TooManyFailures = 7,
    /// Killed. The kill code has the details.
    Killed = 8,
    LostHeartbeat = 9,
    /// Too long in one state.
    TimedOut = 10,
    /// Returned by the worker.
    Released = 11,
    /// PanDA's sub-status of kill codes 2, 4 and 51.
    ToReassign = 12,
    /// PanDA's sub-status of kill code 55.
    TaskDone = 13,
    WorkerFailed = 14,
    /// The lease never reached its worker.
    Unheld = 15,
    /// Waits for other tasks.
    AfterTasks = 16,
    /// Waits for the first jobs of its task.
    Scouts = 17,
    /// The first jobs of its task failed.
    ScoutsFailed = 18,
    /// As many jobs of its task as wanted have finished.
    GoalReached = 19,
    /// Waits for an earlier step of its task.
    EarlierStep = 20,
    /// An earlier step of its task has not succeeded.
    StepFailed = 21,
    /// Waits until input has been copied to a storage.
    Transfer = 22,
    /// Its last attempt asked for a delay.
    Postponed = 23,
}

/// Final state and sub-status of a job that is killed before it runs, as in PanDA's killJob.
pub(crate) fn killed_state(code: u8) -> (JobState, Reason) {
    match code {
        2 | 4 | 51 => (JobState::Closed, Reason::ToReassign),
        55 => (JobState::Closed, Reason::TaskDone),
        10 | 60 => (JobState::Closed, Reason::Killed),
        _ => (JobState::Cancelled, Reason::Killed),
    }
}

impl Reason {
    pub fn text(self) -> &'static str {
        match self {
            Reason::None => "",
            Reason::Parents => "waits for other jobs of its task",
            Reason::NotBefore => "not before its start time",
            Reason::BackOff => "waits before its next attempt",
            Reason::Held => "held",
            Reason::ParentFailed => "a job it depends on did not finish",
            Reason::Expired => "expired before it ran",
            Reason::TooManyFailures => "too many jobs of its task failed",
            Reason::Killed => "killed",
            Reason::LostHeartbeat => "lost heartbeat",
            Reason::TimedOut => "time-out",
            Reason::Released => "given back by its worker",
            Reason::ToReassign => "toreassign",
            Reason::TaskDone => "taskdone",
            Reason::WorkerFailed => "failed at its worker",
            Reason::Unheld => "its lease never reached the worker",
            Reason::AfterTasks => "waits for other tasks",
            Reason::Scouts => "waits for the first jobs of its task",
            Reason::ScoutsFailed => "the first jobs of its task failed",
            Reason::GoalReached => "the goal of its task was reached without it",
            Reason::EarlierStep => "waits for an earlier step of its task",
            Reason::StepFailed => "an earlier step of its task did not succeed",
            Reason::Transfer => "waits for input that is on its way",
            Reason::Postponed => "asked to run again later",
        }
    }

    /// The API's value for this reason, which has the same number.
    pub fn cause(self) -> JobCause {
        JobCause::try_from(self as i32).unwrap_or_default()
    }

    /// The reason with this stored number.
    pub fn from_number(number: u8) -> Option<Self> {
        use Reason::*;
        const ALL: [Reason; 24] = [
            None,
            Parents,
            NotBefore,
            BackOff,
            Held,
            ParentFailed,
            Expired,
            TooManyFailures,
            Killed,
            LostHeartbeat,
            TimedOut,
            Released,
            ToReassign,
            TaskDone,
            WorkerFailed,
            Unheld,
            AfterTasks,
            Scouts,
            ScoutsFailed,
            GoalReached,
            EarlierStep,
            StepFailed,
            Transfer,
            Postponed,
        ];
        ALL.get(usize::from(number)).copied()
    }
}

/// A live job. Times are Unix ms by the leaders' clocks.
///
/// `beat_ms`, `phase` and `reserved` are volatile and only used by the leader: they are not stored, and not part of the
/// digest.
#[derive(Clone, Debug, PartialEq)]
pub struct Job {
    /// Sequence number: the lower part of the id.
    pub seq: u64,
    /// Its task's sequence number.
    pub task: u64,
    /// Session that holds the lease, or held the last one.
    pub session: u64,
    /// Time of the last change of state.
    pub changed_ms: u64,
    /// When it became ready, or will.
    pub ready_ms: u64,
    pub leased_ms: u64,
    /// When the worker started running it.
    pub started_ms: u64,
    /// Volatile: time of the last heartbeat, by the leader's monotonic clock.
    pub beat_ms: u64,
    pub class: ClassId,
    pub priority: i32,
    /// Number of leases so far, which serves as a fencing token.
    pub attempt: u32,
    /// Highest attempt allowed.
    pub last_attempt: u32,
    /// Number of jobs for which it still waits.
    pub unmet: u32,
    /// A lease ends this long after its last heartbeat. In the archive, 0 says that the record stands for no attempt.
    pub ttl_ms: u32,
    /// The session's lease request that led to the last lease; wraps around.
    pub request: u32,
    /// The job's original queue, if a worker of another queue leased it; otherwise 0. The job returns there after an
    /// unsuccessful attempt.
    pub home: u32,
    pub state: JobState,
    pub reason: Reason,
    /// PanDA's kill code if the job is being killed; 0: it is not.
    pub kill: u8,
    /// Volatile: phase reported by the worker (0 sent, 1 starting, 2 running) that may not be in the log yet.
    pub phase: u8,
    /// Volatile: a lease of the job, or the end of its lease, has been proposed.
    pub reserved: bool,
}

const FORMAT: u8 = 2;
/// Also has [`Job::home`].
const FORMAT_HOME: u8 = 3;

impl Job {
    /// A job that has never been leased, in its state since `now_ms`.
    pub fn new(seq: u64, task: u64, class: ClassId, state: JobState, now_ms: u64) -> Self {
        Job {
            seq,
            task,
            session: 0,
            changed_ms: now_ms,
            ready_ms: now_ms,
            leased_ms: 0,
            started_ms: 0,
            beat_ms: 0,
            class,
            priority: 0,
            attempt: 0,
            last_attempt: 1,
            unmet: 0,
            ttl_ms: 0,
            request: 0,
            home: 0,
            state,
            reason: Reason::None,
            kill: 0,
            phase: 0,
            reserved: false,
        }
    }

    /// Changes its state, and returns the one before. The caller corrects the counts of its class and task.
    #[inline]
    pub(crate) fn enter(&mut self, state: JobState, reason: Reason, now_ms: u64) -> JobState {
        // If the end of the lease has been proposed, a mere report of progress does not change that.
        self.reserved &= self.state.is_leased() && state.is_leased();
        (self.reason, self.changed_ms) = (reason, now_ms);
        std::mem::replace(&mut self.state, state)
    }

    /// The state that users see. It includes a phase that the worker has reported, even if that is not in the log yet.
    pub fn reported_state(&self) -> JobState {
        match self.phase {
            _ if !self.state.is_leased() => self.state,
            0 => self.state,
            1 => self.state.max(JobState::Starting),
            _ => JobState::Running,
        }
    }

    /// Whether it is held, or will be if its running attempt fails.
    pub fn is_held(&self) -> bool {
        self.state == JobState::Throttled || self.state.is_leased() && self.reason == Reason::Held
    }

    /// How long its last attempt has run until this time.
    pub fn ran_ms(&self, until_ms: u64) -> u64 {
        until_ms.saturating_sub(if self.started_ms > 0 { self.started_ms } else { self.leased_ms })
    }

    /// Encodes the record. `worker`: name of the lease's holder.
    pub fn encode(&self, worker: &str, out: &mut Vec<u8>) {
        let &Job { class, attempt, last_attempt, unmet, ttl_ms, request, priority, .. } = self;
        let head = [if self.home == 0 { FORMAT } else { FORMAT_HOME }, self.state as u8, self.reason as u8, self.kill];
        let short = [u32::from_le_bytes(head), class.0, attempt, last_attempt, unmet, ttl_ms, request, priority as u32];
        out.extend_from_slice(short.map(u32::to_le_bytes).as_flattened());
        let long = [self.task, self.session, self.changed_ms, self.ready_ms, self.leased_ms, self.started_ms];
        out.extend_from_slice(long.map(u64::to_le_bytes).as_flattened());
        out.put_str(worker);
        if self.home != 0 {
            out.put_u32(self.home);
        }
    }

    /// Decodes a record. Also returns the worker's name.
    pub fn decode(seq: u64, bytes: Bytes) -> Result<(Job, Box<str>), Error> {
        let mut get = Get::new(bytes, "job record");
        let format = get.u8()?;
        if !matches!(format, FORMAT | FORMAT_HOME) {
            return Err(Error::NewerFormat { what: "job record", found: format, known: FORMAT_HOME });
        }
        let state = JobState::from_number(get.u8()?).ok_or_else(|| get.damaged())?;
        let reason = Reason::from_number(get.u8()?).ok_or_else(|| get.damaged())?;
        let kill = get.u8()?;
        let (class, attempt, last_attempt, unmet, ttl_ms, request) =
            (ClassId(get.u32()?), get.u32()?, get.u32()?, get.u32()?, get.u32()?, get.u32()?);
        let priority = get.i32()?;
        let (task, session, changed_ms, ready_ms, leased_ms, started_ms) =
            (get.u64()?, get.u64()?, get.u64()?, get.u64()?, get.u64()?, get.u64()?);
        let worker = get.str()?;
        let home = if format == FORMAT_HOME { get.u32()? } else { 0 };
        if format == FORMAT_HOME && home == 0 {
            return Err(get.damaged());
        }
        get.end()?;
        let job = Job {
            seq,
            task,
            session,
            changed_ms,
            ready_ms,
            leased_ms,
            started_ms,
            beat_ms: 0,
            class,
            priority,
            attempt,
            last_attempt,
            unmet,
            ttl_ms,
            request,
            home,
            state,
            reason,
            kill,
            phase: 0,
            reserved: false,
        };
        Ok((job, worker))
    }
}

// Each replica holds millions of these, so they must not grow by accident.
const _: () = assert!(size_of::<Job>() <= 104);

/// The archive's record of an ended job.
#[derive(Clone, Debug, PartialEq)]
pub struct EndedJob {
    pub job: Job,
    pub key: ClassKeyRef,
    pub created_ms: u64,
    pub ended_ms: u64,
    /// Worker of the last attempt.
    pub worker: std::sync::Arc<str>,
    pub report: Report,
    /// `None`: its task is not a workflow.
    pub step: Option<StepOf>,
}

/// The workflow to which a job's step belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepOf {
    pub workflow: u64,
    pub role: Role,
}

/// A class, shared with the table of live jobs.
pub type ClassKeyRef = std::sync::Arc<crate::records::class::ClassKey>;

/// Resources that a running attempt has used so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Used {
    pub cpu_ms: u64,
    pub memory_peak_kib: u64,
}

/// How much of its work a running attempt has done, according to the job itself. This is never stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkDone {
    pub done: u64,
    /// 0: unknown.
    pub total: u64,
    pub message: String,
}

/// A worker's report at the end of an attempt.
#[derive(Clone, Default, PartialEq)]
pub struct Report {
    /// Exit code of the payload.
    pub exit_code: i32,
    /// Source, code and text, as in PanDA.
    pub errors: Vec<(Box<str>, i32, Box<str>)>,
    /// The last bytes of the job's output.
    pub output: Bytes,
    pub cpu_ms: u64,
    pub memory_peak_kib: u64,
    /// Scratch space without the input; 0: unknown, as always below feature level 8.
    pub disk_peak_kib: u64,
    /// Start time by the worker's clock; 0: unknown.
    pub started_ms: u64,
    /// Further details as a JSON object, such as a pilot's metadata, output files and measurements. May be empty.
    pub details: Bytes,
    /// Read it with [`Report::printed_and_returned`].
    pub value: Option<Value>,
}

/// A bit in the number of errors that says that details follow the output. Without details, the encoding is the same as
/// before they existed.
const DETAILS: u8 = 0x80;
/// Likewise for [`Report::disk_peak_kib`], which follows the number.
const DISK: u8 = 0x20;
/// Likewise for [`Report::value`], which comes last.
const VALUE: u8 = 0x40;
const _: () = assert!(crate::base::limits::ERRORS_MAX < DISK as usize);

impl fmt::Debug for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { exit_code, errors, output, cpu_ms, memory_peak_kib, disk_peak_kib, started_ms, details, value } =
            self;
        let mut out = f.debug_struct("Report");
        out.field("exit_code", exit_code).field("errors", errors).field("output", output).field("cpu_ms", cpu_ms);
        out.field("memory_peak_kib", memory_peak_kib).field("started_ms", started_ms);
        if *disk_peak_kib > 0 {
            out.field("disk_peak_kib", disk_peak_kib);
        }
        if !details.is_empty() {
            out.field("details", details);
        }
        if let Some(value) = value {
            out.field("value", value);
        }
        out.finish()
    }
}

impl Report {
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i32(self.exit_code);
        out.extend_from_slice(
            [self.cpu_ms, self.memory_peak_kib, self.started_ms].map(u64::to_le_bytes).as_flattened(),
        );
        let errors = self.errors.len().min(usize::from(DISK - 1));
        let disk = if self.disk_peak_kib > 0 { DISK } else { 0 };
        let value = if self.value.is_some() { VALUE } else { 0 };
        out.put_u8(errors as u8 | disk | value | if self.details.is_empty() { 0 } else { DETAILS });
        if self.disk_peak_kib > 0 {
            out.put_u64(self.disk_peak_kib);
        }
        for (source, code, text) in self.errors.iter().take(errors) {
            out.put_str(source);
            out.put_i32(*code);
            out.put_str(text);
        }
        out.put_bytes(&self.output);
        if !self.details.is_empty() {
            out.put_bytes(&self.details);
        }
        self.value.iter().for_each(|value| value.encode(out));
    }

    pub fn decode(get: &mut Get) -> Result<Self, Error> {
        let (exit_code, cpu_ms, memory_peak_kib, started_ms) = (get.i32()?, get.u64()?, get.u64()?, get.u64()?);
        let head = get.u8()?;
        let disk_peak_kib = if head & DISK != 0 { get.u64()? } else { 0 };
        if head & DISK != 0 && disk_peak_kib == 0 {
            return Err(get.damaged());
        }
        let mut errors = Vec::new();
        for _ in 0..head & (DISK - 1) {
            errors.push((get.str()?, get.i32()?, get.str()?));
        }
        let output = get.bytes()?;
        let details = if head & DETAILS != 0 { get.bytes()? } else { Bytes::new() };
        if head & DETAILS != 0 && details.is_empty() {
            return Err(get.damaged());
        }
        let value = (head & VALUE != 0).then(|| Value::decode(get)).transpose()?;
        Ok(Report { exit_code, cpu_ms, memory_peak_kib, disk_peak_kib, started_ms, errors, output, details, value })
    }
}

impl EndedJob {
    /// Whether an encoded record is that of a successful job. This is much cheaper than decoding it.
    pub fn is_success(record: &[u8]) -> bool {
        record.get(1) == Some(&(JobState::Finished as u8))
    }

    /// Returns the job to its original queue, and forgets the queue that it avoided, which may have been repaired
    /// before the rerun.
    pub(crate) fn go_home(&mut self) {
        let home = std::mem::take(&mut self.job.home);
        if home != 0 || self.key.avoid != 0 {
            let key = std::sync::Arc::make_mut(&mut self.key);
            (key.queue, key.avoid) = (if home != 0 { home } else { key.queue }, 0);
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_with(|out| self.key.encode(out), out);
    }

    /// `key` appends the encoded class.
    pub(crate) fn encode_with(&self, key: impl FnOnce(&mut Vec<u8>), out: &mut Vec<u8>) {
        let start = out.len();
        self.job.encode(&self.worker, out);
        // The length of the first part is stored, so that each part can be decoded separately.
        let head = (out.len() - start) as u32;
        key(out);
        out.put_u64(self.created_ms);
        out.put_u64(self.ended_ms);
        self.report.encode(out);
        if let Some(StepOf { workflow, role }) = self.step {
            out.put_u64(workflow);
            out.put_u8(role as u8);
        }
        out.put_u32(head);
    }

    pub fn decode(seq: u64, bytes: Bytes) -> Result<Self, Error> {
        let damaged = Error::Damaged { what: "ended job", at: 0 };
        let split = bytes.len().checked_sub(4).ok_or(damaged.clone())?;
        let head = u32::from_le_bytes(bytes[split..].try_into().expect("four bytes")) as usize;
        if head > split {
            return Err(damaged);
        }
        let (job, worker) = Job::decode(seq, bytes.slice(..head))?;
        let mut get = Get::new(bytes.slice(head..split), "ended job");
        let key = crate::records::class::ClassKey::decode(&mut get)?.into();
        let (created_ms, ended_ms) = (get.u64()?, get.u64()?);
        let report = Report::decode(&mut get)?;
        let step = if get.left() > 0 { Some(StepOf { workflow: get.u64()?, role: get.role()? }) } else { None };
        get.end()?;
        Ok(EndedJob { job, key, created_ms, ended_ms, worker: worker.into(), report, step })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_has_a_cause_of_the_same_name() {
        let reasons: Vec<_> = (0..).map_while(Reason::from_number).map(|reason| format!("{reason:?}")).collect();
        let causes = (0..).map_while(|number| JobCause::try_from(number).ok());
        assert_eq!(reasons, causes.map(|cause| format!("{cause:?}")).collect::<Vec<_>>());
    }
}
