//! The part of the ledger that one worker keeps: the jobs it was given, and its reports until they are answered.

use crate::harness::ledger::Ending;
use crate::harness::mark::Mark;
use crate::harness::measure::histogram::Step;
use crate::harness::run::Run;
use crate::harness::workers::worker::heartbeat;
use anyhow::{Result, bail};
use moso_client::v1::{ErrorPair, JobResult, LeaseReply, Outcome, ResultAck};
use moso_client::{Session, Turn};
use moso_proto::JobId;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

/// Maximum number of jobs in a complete heartbeat. A worker with more sends none, and leases lost in transit expire.
const SETTLE_JOBS_MAX: usize = 50_000;
const SETTLE_INTERVAL_US: u64 = 1_000_000;
pub const LEASE_WAIT_MS: u32 = 5_000;

#[derive(Clone, Copy, Debug)]
pub struct Held {
    pub job_id: u64,
    pub attempt: u32,
    pub mark: Mark,
    /// The heartbeat interval that the cluster asks for.
    pub heartbeat_ms: u32,
}

struct Reported {
    attempt: u32,
    mark: Mark,
    ending: Ending,
    due_us: u64,
}

pub struct Account {
    run: Arc<Run>,
    reported: HashMap<u64, Reported>,
    settle_at_us: u64,
}

impl Account {
    pub fn new(run: Arc<Run>) -> Self {
        Account { run, reported: HashMap::new(), settle_at_us: 0 }
    }

    /// The report of a job that should have ended at `due_us`.
    pub fn report(&mut self, held: &Held, ending: Ending, due_us: u64) -> JobResult {
        let reported = Reported { attempt: held.attempt, mark: held.mark, ending, due_us };
        self.reported.insert(held.job_id, reported);
        self.run.release(1);
        result_of(held.job_id, held.attempt, ending)
    }

    pub fn on_results(&mut self, ack: ResultAck) {
        let now_us = self.run.now_us();
        for job in ack.accepted {
            if let Some(r) = self.reported.remove(&job) {
                self.run.ended(job, &r.mark, r.ending, r.due_us, now_us);
            }
        }
        for refusal in ack.refused {
            // The refusal of an earlier attempt says nothing about the one reported last.
            if let Entry::Occupied(reported) = self.reported.entry(refusal.job_id) {
                self.run.ledger.refused(refusal.job_id, &refusal.code);
                if reported.get().attempt == refusal.attempt {
                    reported.remove();
                }
            }
        }
    }

    /// The jobs of a reply; `None` if the reply belongs to a request that was replaced. Jobs that another run left
    /// behind are reported finished through `results` and not counted.
    pub fn on_leases(
        &mut self,
        session: &Session,
        reply: LeaseReply,
        results: &mut Vec<JobResult>,
    ) -> Result<Option<Vec<Held>>> {
        if reply.request_id != session.request_id() {
            return Ok(None);
        }
        let mut held = Vec::with_capacity(reply.leases.len());
        for lease in reply.leases {
            let (job_id, attempt, heartbeat_ms) = (lease.job_id, lease.attempt, lease.heartbeat_ms);
            match Mark::of(&lease.body) {
                Some(mark) if mark.run == self.run.number => held.push(Held { job_id, attempt, mark, heartbeat_ms }),
                Some(_) => results.push(result_of(job_id, attempt, Ending::Finished)),
                None => bail!(
                    "queue {} holds job {job_id}, which was not submitted by moso-bench: use another cluster",
                    lease.queue
                ),
            }
        }
        let now_us = self.run.now_us();
        for job in &held {
            self.run.flow.came(JobId(job.job_id).shard().map_or(0, |shard| shard.0), now_us);
            self.run.latencies.record(Step::Dispatch, job.mark.intended_us, now_us);
        }
        self.run.ledger.leases.add(held.len() as u64);
        self.run.hold(held.len() as u64);
        Ok(Some(held))
    }

    /// The complete heartbeat that is due when leases may have been lost on their way.
    pub fn settle(&mut self, session: &Session, count: usize, held: impl Iterator<Item = (u64, u32)>) -> Option<Turn> {
        let now_us = self.run.now_us();
        if !session.settles() || now_us < self.settle_at_us || count > SETTLE_JOBS_MAX {
            return None;
        }
        self.settle_at_us = now_us + SETTLE_INTERVAL_US;
        Some(Turn { heartbeat: Some(heartbeat(held)), complete: true, ..Turn::default() })
    }

    /// When [`settle`](Self::settle) is due again.
    pub fn settles_at(&self, session: &Session) -> Option<tokio::time::Instant> {
        session.settles().then(|| self.run.moment(self.settle_at_us))
    }
}

fn result_of(job_id: u64, attempt: u32, ending: Ending) -> JobResult {
    let mut result = JobResult { job_id, attempt, outcome: Outcome::Finished.into(), ..JobResult::default() };
    if ending == Ending::Failed {
        result.outcome = Outcome::Failed.into();
        result.exit_code = 1;
        result.no_retry = true;
        result.errors.push(ErrorPair { source: "bench".to_owned(), code: 1, text: "failed in the trace".to_owned() });
    }
    result
}
