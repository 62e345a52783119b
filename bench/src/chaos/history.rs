//! What clients did and were told, in the order in which it happened. The checker relies on nothing else.

use anyhow::{Context, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::time::Instant;

/// The id that a client chose for a submission, as 32 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SubmissionId(pub [u8; 16]);

impl fmt::Display for SubmissionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl From<SubmissionId> for String {
    fn from(id: SubmissionId) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for SubmissionId {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        match u128::from_str_radix(&text, 16) {
            Ok(number) if text.len() == 32 && !text.starts_with('+') => Ok(SubmissionId(number.to_be_bytes())),
            _ => Err(format!("invalid submission ID {text:?}: expected 32 hex digits")),
        }
    }
}

/// A lease as a worker received it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leased {
    pub job: u64,
    pub attempt: u32,
    pub task: u64,
    pub index: u32,
    /// The submission that the job's body names.
    pub submission: SubmissionId,
    pub ttl_ms: u32,
}

/// How a worker reports the end of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Finished,
    /// The job runs again.
    Failed,
    /// Returned without having run; the job runs again.
    Released,
}

/// How a client knows that a job has taken its unique key. The submission is the one that created the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Proof {
    Created(SubmissionId),
    Repeated(SubmissionId),
    /// Another submission with this key was answered with the job.
    Duplicate,
    Retried,
    Started(SubmissionId),
}

/// What happened. Each operation has one `*_invoke`, and later at most one of `*_ok` (answered), `*_fail` (refused,
/// without effect) and `*_unknown` (given up by the client; it may have taken effect).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum What {
    // A submission is sent, possibly again.
    SubmitInvoke { submission: SubmissionId, jobs: u32 },
    // The task's jobs have consecutive ids.
    SubmitOk { submission: SubmissionId, task: u64, first_job: u64, jobs: u32, repeated: bool },
    SubmitFail { submission: SubmissionId, code: String },
    // The call was abandoned or not answered.
    SubmitUnknown { submission: SubmissionId, reason: String },
    // Request numbers rise within a session.
    LeaseInvoke { session: u64, request: u64 },
    // `leases` is empty if there was nothing to lease.
    LeaseOk { session: u64, request: u64, leases: Vec<Leased> },
    LeaseUnknown { session: u64, request: u64 },
    // The jobs and attempts that a session holds.
    BeatInvoke { session: u64, seq: u64, held: Vec<(u64, u32)> },
    // Jobs in neither list are kept; `unknown` are those whose leader did not answer.
    BeatOk { session: u64, seq: u64, lost: Vec<u64>, unknown: Vec<u64> },
    // The session repeats the result until it is answered.
    ResultInvoke { session: u64, job: u64, attempt: u32, outcome: Outcome },
    ResultOk { session: u64, job: u64, attempt: u32, outcome: Outcome },
    ResultFail { session: u64, job: u64, attempt: u32, code: String },
    ResultUnknown { session: u64, job: u64, attempt: u32 },
    // A typed handler sees neither its worker's requests nor their replies. `worker` takes the place of the session.
    HandlerStarted { worker: u64, lease: Leased },
    HandlerReturned { worker: u64, job: u64, attempt: u32, outcome: Outcome },
    // A producer has read the output of this attempt, so its result was accepted.
    OutputRead { worker: u64, job: u64, attempt: u32 },
    // A worker disappears; whatever it has under way will never be answered.
    WorkerDied { session: u64 },
    // A job of a healthy `Worker` was stopped or started again at `at_ns`. This is recorded at the end of the run.
    Interrupted { job: u64, attempt: u32, at_ns: u64, how: String, had_grace: bool },
    // A job with a unique key has become live, and stays so until an attempt above `after` returns.
    KeyTaken { key: u32, job: u64, after: u32, proof: Proof },
    // The handler of such a job is about to return, which may end the job.
    KeyLeft { job: u64, attempt: u32 },
    // A handover is complete.
    HomeMoved { epoch: u64 },
    FaultBegin { fault: u32, kind: String, detail: String },
    // The cause is gone, and nodes that are down are being started.
    FaultHealed { fault: u32 },
    // All nodes are ready, and all shards have leaders.
    FaultOver { fault: u32 },
    // A task listed at the end. `finished` is its own count.
    FoundTask { task: u64, submission: Option<SubmissionId>, first_job: u64, jobs: u32, finished: u32 },
    // A job listed at the end, with the attempt and session recorded for it. Session 0 is unknown.
    FoundJob { job: u64, task: u64, state: String, attempt: u32, session: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Monotonic time since the run began.
    pub ns: u64,
    #[serde(flatten)]
    pub what: What,
}

pub fn read(path: &Path) -> Result<Vec<Event>> {
    let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut events = Vec::new();
    for (number, line) in BufReader::new(file).lines().enumerate() {
        let at = || format!("{}, line {}", path.display(), number + 1);
        events.push(serde_json::from_str(&line.with_context(at)?).with_context(at)?);
    }
    Ok(events)
}

/// Records events. Their times rise across all threads.
pub struct History {
    started: Instant,
    log: Mutex<Log>,
}

#[derive(Default)]
struct Log {
    events: Vec<Event>,
    file: Option<BufWriter<File>>,
    /// The first write error, returned by `finish`.
    failed: Option<std::io::Error>,
}

impl History {
    /// Events are also written to `path`, one per line as JSON.
    pub fn new(path: Option<&Path>) -> Result<History> {
        let file = match path {
            Some(path) => {
                let file = File::create(path);
                Some(BufWriter::new(file.with_context(|| format!("cannot write {}", path.display()))?))
            }
            None => None,
        };
        Ok(History { started: Instant::now(), log: Mutex::new(Log { file, ..Log::default() }) })
    }

    /// Returns the time since the run began.
    pub fn add(&self, what: What) -> u64 {
        let mut log = self.log.lock();
        // Read under the lock, so that events are ordered by their times.
        let ns = self.started.elapsed().as_nanos() as u64;
        let event = Event { ns, what };
        log.write(&event);
        log.events.push(event);
        ns
    }

    pub fn now_ns(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    pub fn finish(&self) -> Result<Vec<Event>> {
        let mut log = self.log.lock();
        if let Some(mut file) = log.file.take()
            && let Err(error) = file.flush()
        {
            log.failed.get_or_insert(error);
        }
        match log.failed.take() {
            Some(error) => Err(error).context("cannot write the history file"),
            None => Ok(std::mem::take(&mut log.events)),
        }
    }
}

impl Log {
    fn write(&mut self, event: &Event) {
        let Some(file) = &mut self.file else { return };
        let line = serde_json::to_string(event).expect("strings and numbers are JSON");
        if let Err(error) = writeln!(file, "{line}") {
            self.failed.get_or_insert(error);
            self.file = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_back_from_their_lines() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("history.jsonl");
        let history = History::new(Some(&path)).unwrap();
        let submission = SubmissionId([7; 16]);
        history.add(What::SubmitInvoke { submission, jobs: 3 });
        let lease = Leased { job: 1 << 40, attempt: 2, task: 9, index: 0, submission, ttl_ms: 15_000 };
        history.add(What::LeaseOk { session: u64::MAX, request: 1, leases: vec![lease] });
        history.add(What::ResultInvoke { session: 1, job: 2, attempt: 3, outcome: Outcome::Finished });
        let events = history.finish().unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        assert_eq!(read(&path).unwrap(), events);
        assert!(events.is_sorted_by_key(|event| event.ns));
        std::fs::write(&path, text.clone() + "nonsense\n").unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("line 4"));
        assert!(text.contains("\"op\":\"submit_invoke\"") && text.contains("\"submission\":\"0707"), "{text}");
    }

    #[test]
    fn a_submission_id_is_32_hex_digits() {
        let id = SubmissionId(*b"0123456789abcdef");
        assert_eq!(id.to_string().try_into(), Ok(id));
        for bad in ["12", "+1234567890123456789012345678901"] {
            assert!(SubmissionId::try_from(bad.to_owned()).is_err(), "{bad}");
        }
    }
}
