//! Reads the output of one job, attempt by attempt.

use super::part::{Mode, Part};
use super::transcript::Transcript;
use crate::client::Client;
use crate::error::Result;
use crate::net::pool::Node;
use bytes::Bytes;
use moso_proto::v1::live_output_client::LiveOutputClient;
use moso_proto::v1::{JobView, OutputChunk, OutputRequest, OutputStatus};
use moso_proto::{JobId, JobState};
use std::time::{Duration, UNIX_EPOCH};

/// Maximum number of chunks of a job in one poll. They empty a worker's buffer.
const CHUNKS_MAX: usize = 17;
/// How many polls wait for a job's processes to end after a forced kill. Workers allow them two seconds.
const POLLS_AFTER_END_MAX: u32 = 10;
/// How many polls in a row must fail before a follower is told. A worker that changes its node is back sooner.
const FAILURES_TOLERATED: u32 = 3;
/// For this long after a kill, the job's output may still be on its way to the cluster.
const RECENT: Duration = Duration::from_secs(60);

impl Client {
    /// Reads one chunk of an attempt's output from its worker. [`job_output`](Self::job_output) is easier to use.
    ///
    /// # Errors
    /// [`Code::Forbidden`](crate::Code::Forbidden) unless the caller is the job's owner, in its group or an operator.
    pub async fn read_output(&self, request: OutputRequest) -> Result<OutputChunk> {
        let read =
            |node: Node, call| async move { LiveOutputClient::new(node.channel.clone()).read_output(call).await };
        self.call(JobId(request.job_id).shard().map(|shard| shard.0), request, read).await
    }
}

pub(super) struct Reader {
    mode: Mode,
    transcript: Transcript,
    attempt: AttemptState,
}

#[derive(Default)]
struct AttemptState {
    has_begun: bool,
    /// Where the worker was last found.
    session: u64,
    node: u32,
    failures: u32,
    polls_after_end: u32,
}

impl Reader {
    pub fn new(transcript: Transcript, mode: Mode) -> Self {
        Reader { mode, transcript, attempt: AttemptState::default() }
    }

    pub fn job(&self) -> u64 {
        self.transcript.job
    }

    /// The number of the last attempt that has been read completely, unless the next one has begun.
    pub fn completed(&self) -> Option<u32> {
        (!self.attempt.has_begun).then(|| self.transcript.attempt - 1)
    }

    pub fn take_parts(&mut self) -> Vec<Part> {
        std::mem::take(&mut self.transcript.parts)
    }

    /// Reads what is new, and may be repeated after an error. `listed` is the job's view if the caller has a current one.
    pub async fn poll(&mut self, client: &Client, listed: Option<JobView>) -> Result<()> {
        // Lists omit the output of attempts, except for the last one of a job that has ended.
        let suffices = |job: &JobView| {
            !job.attempts.is_empty() || job.attempt <= self.transcript.attempt && (job.ended_ms > 0 || is_leased(job))
        };
        let mut job = match listed.filter(suffices) {
            Some(job) => job,
            None => client.job(self.job()).await?,
        };
        while self.transcript.attempt <= job.attempt && self.poll_attempt(client, &mut job).await? {
            self.transcript.next_attempt();
            self.attempt = AttemptState::default();
            if self.mode == Mode::Once {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether the reader is done with the attempt.
    async fn poll_attempt(&mut self, client: &Client, job: &mut JobView) -> Result<bool> {
        let (number, follows) = (self.transcript.attempt, self.mode == Mode::Follow);
        if !std::mem::replace(&mut self.attempt.has_begun, true) && follows && number > 1 {
            self.transcript.note(&format!("output of attempt {number}"));
        }
        let is_running = |job: &JobView| job.attempt == number && is_leased(job);
        let may_be_held = is_running(job) || self.attempt.session != 0 || was_just_killed(job);
        let status = if may_be_held { self.fetch(client).await? } else { OutputStatus::NotHeld };
        let obstacle = status.obstacle();
        if obstacle.is_some() && may_be_held {
            // The output may have been stored meanwhile.
            *job = client.job(job.job_id).await?;
        }
        if is_running(job) {
            self.attempt.failures = if obstacle.is_some() { self.attempt.failures + 1 } else { 0 };
            if let Some(obstacle) = obstacle.filter(|_| !follows || self.attempt.failures == FAILURES_TOLERATED) {
                self.transcript.note(&format!("no live output, because {obstacle}"));
            }
            return Ok(!follows);
        }
        let patience = match status {
            OutputStatus::Open => POLLS_AFTER_END_MAX,
            OutputStatus::Unreachable if self.transcript.offset > 0 => FAILURES_TOLERATED,
            _ => 0,
        };
        if follows && self.attempt.polls_after_end < patience {
            self.attempt.polls_after_end += 1;
            return Ok(false);
        }
        if obstacle.is_some() || self.transcript.offset == 0 {
            self.transcript.add_stored(stored(job, number));
        }
        Ok(true)
    }

    /// Reads what the worker has.
    async fn fetch(&mut self, client: &Client) -> Result<OutputStatus> {
        for _ in 0..CHUNKS_MAX {
            let Transcript { job: job_id, attempt, offset, .. } = self.transcript;
            let AttemptState { session, node, .. } = self.attempt;
            let request = OutputRequest { job_id, attempt, offset: Some(offset), session, node };
            let chunk = client.read_output(request).await?;
            let (status, size) = (chunk.status(), chunk.size);
            (self.attempt.session, self.attempt.node) = (chunk.session, chunk.node);
            if status.obstacle().is_some() {
                return Ok(status);
            }
            self.transcript.add_chunk(chunk);
            if self.transcript.offset >= size {
                return Ok(status);
            }
        }
        Ok(OutputStatus::Open)
    }
}

fn is_leased(job: &JobView) -> bool {
    job.state.parse().is_ok_and(JobState::is_leased)
}

fn was_just_killed(job: &JobView) -> bool {
    let age = (UNIX_EPOCH + Duration::from_millis(job.ended_ms)).elapsed().unwrap_or_default();
    job.state == JobState::Cancelled.name() && job.output.is_empty() && age < RECENT
}

fn stored(job: &JobView, number: u32) -> Bytes {
    match job.attempts.iter().find(|attempt| attempt.number == number) {
        _ if number == job.attempt && !job.output.is_empty() => job.output.clone(),
        attempt => attempt.map(|attempt| attempt.output.clone()).unwrap_or_default(),
    }
}
