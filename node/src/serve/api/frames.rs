//! Converts results from workers, and builds the frames that go back to them.

use crate::model::hints::WorkerSignal;
use crate::serve::status::invalid;
use crate::shared_state::Counters;
use crate::shared_state::sessions::Push;
use crate::shared_state::sessions::reads::OutputReads;
use moso_base::limits::RESULTS_BYTES_MAX;
use moso_proto::{Code, JobId, v1};
use moso_queue::Fault;
use moso_queue::base::limits::TEXT_BYTES_MAX;
use moso_queue::records::command::{JobResult, Outcome, Reply, ResultStatus};
use moso_queue::records::job::{Report, Used, Value, WorkDone};
use moso_queue::records::plan::Then;
use std::collections::BTreeMap;

/// Splits results by shard, into parts that are each small enough for one command.
pub fn split(mut results: Vec<(u16, JobResult)>) -> Vec<(u16, Vec<JobResult>)> {
    let size = |r: &JobResult| {
        let report = r.report.as_ref();
        64 + report.map_or(0, |r| {
            let errors: usize = r.errors.iter().map(|(a, _, b)| a.len() + b.len() + 8).sum();
            r.output.len() + r.details.len() + r.value.as_ref().map_or(0, Value::bytes) + errors
        })
    };
    results.sort_by_key(|(shard, _)| *shard);
    let mut parts: Vec<(u16, Vec<JobResult>)> = Vec::new();
    let mut bytes = 0;
    for (shard, result) in results {
        let more = size(&result);
        match parts.last_mut().filter(|(of, _)| *of == shard && bytes + more <= RESULTS_BYTES_MAX) {
            Some((_, part)) => {
                part.push(result);
                bytes += more;
            }
            None => {
                parts.push((shard, vec![result]));
                bytes = more;
            }
        }
    }
    parts
}

/// Adds a shard's reply to the acknowledgement of results.
pub fn settle(
    counters: &Counters,
    shard: u16,
    ids: &[(u64, u32)],
    answer: Result<Reply, Fault>,
    ack: &mut v1::ResultAck,
) {
    let id = |seq: u64| moso_proto::ShardId(shard).id(seq);
    match answer {
        Ok(Reply::Results(statuses)) => {
            let before = ack.accepted.len();
            for (&(seq, attempt), result) in ids.iter().zip(statuses) {
                match result {
                    ResultStatus::Accepted => ack.accepted.push(id(seq)),
                    ResultStatus::Refused(code) => {
                        Counters::add(&counters.refused, 1);
                        ack.refused.push(refusal(id(seq), attempt, code, "nothing was changed"));
                    }
                }
            }
            Counters::add(&counters.accepted, (ack.accepted.len() - before) as u64);
        }
        Ok(other) => {
            tracing::error!(shard, ?other, "unexpected response when reporting job results");
            ack.retry.extend(ids.iter().map(|(seq, _)| id(*seq)));
        }
        Err(fault) if fault.code.is_retryable() => ack.retry.extend(ids.iter().map(|(seq, _)| id(*seq))),
        Err(fault) => {
            ack.refused.extend(ids.iter().map(|&(seq, attempt)| refusal(id(seq), attempt, fault.code, &fault.message)))
        }
    }
}

/// Maximum number of waiting jobs of which one heartbeat tells.
const WAITS_MAX: usize = 256;

/// What a worker says about its running jobs, by shard.
pub type Measured = BTreeMap<u16, ShardMeasures>;

/// The part of [`Measured`] for one shard. Each item begins with a job's number and attempt.
#[derive(Debug, Default)]
pub struct ShardMeasures {
    pub used: Vec<(u64, u32, Used)>,
    pub waits: Vec<(u64, u32, String)>,
    pub work_done: Vec<(u64, u32, WorkDone)>,
}

/// Reads the resource usage that a worker reports for its running jobs, their progress, and what they wait for.
pub fn measured(measures: Option<v1::Measures>) -> Result<Measured, Fault> {
    let v1::Measures { jobs, attempts, cpu_ms, memory_peak_kib, waits, progress } = measures.unwrap_or_default();
    if [attempts.len(), cpu_ms.len(), memory_peak_kib.len()] != [jobs.len(); 3] {
        return Err(invalid("the lists in a resource usage report must all have the same length"));
    }
    let mut by_shard = Measured::new();
    for (at, &job) in jobs.iter().enumerate() {
        if let Some(shard) = JobId(job).shard() {
            let used = Used { cpu_ms: cpu_ms[at], memory_peak_kib: memory_peak_kib[at] };
            by_shard.entry(shard.0).or_default().used.push((JobId(job).seq(), attempts[at], used));
        }
    }
    for v1::Wait { job_id, attempt, text } in waits.into_iter().take(WAITS_MAX) {
        if let Some(shard) = JobId(job_id).shard() {
            let text = moso_queue::base::codec::cut(&text, moso_queue::base::limits::TEXT_BYTES_MAX).to_owned();
            by_shard.entry(shard.0).or_default().waits.push((JobId(job_id).seq(), attempt, text));
        }
    }
    for v1::ProgressReport { job_id, attempt, progress } in progress {
        if let (Some(shard), Some(v1::JobProgress { done, total, message })) = (JobId(job_id).shard(), progress) {
            let message = moso_queue::base::codec::cut(&message, moso_proto::progress::MESSAGE_BYTES_MAX).to_owned();
            let work = WorkDone { done, total, message };
            by_shard.entry(shard.0).or_default().work_done.push((JobId(job_id).seq(), attempt, work));
        }
    }
    Ok(by_shard)
}

/// Checks and converts a worker's result.
pub fn read(result: v1::JobResult) -> Result<JobResult, Fault> {
    moso_proto::result::check(&result).map_err(|(code, message)| Fault::new(code, message))?;
    let outcome = match (v1::Outcome::try_from(result.outcome), result.no_retry) {
        (Ok(v1::Outcome::Finished), _) => Outcome::Finished,
        (Ok(v1::Outcome::Failed), false) => Outcome::Failed,
        (Ok(v1::Outcome::Failed), true) => Outcome::FailedForGood,
        (Ok(v1::Outcome::Released), _) => match result.release_cause() {
            _ if let Some(ms) = result.retry_after_ms => {
                Outcome::Postponed { delay_ms: ms.try_into().unwrap_or(u32::MAX) }
            }
            v1::ReleaseCause::Routine => Outcome::Released,
            v1::ReleaseCause::Declined => Outcome::Declined,
            v1::ReleaseCause::NotStarted => Outcome::NotStarted,
        },
        (Ok(v1::Outcome::Cancelled), _) => Outcome::Cancelled,
        _ => return Err(invalid("the outcome must be finished, failed, released or cancelled")),
    };
    let report = Report {
        exit_code: result.exit_code,
        errors: result
            .errors
            .into_iter()
            .map(|e| {
                let text = moso_queue::base::codec::cut(&e.text, TEXT_BYTES_MAX);
                (moso_queue::base::codec::cut(&e.source, 64).into(), e.code, text.into())
            })
            .collect(),
        value: Value::new(result.value, &result.output),
        output: result.output,
        cpu_ms: result.cpu_ms,
        memory_peak_kib: result.memory_peak_kib,
        disk_peak_kib: result.disk_peak_kib,
        started_ms: result.started_ms,
        details: result.details,
    };
    let empty = report == Report::default();
    Ok(JobResult {
        seq: JobId(result.job_id).seq(),
        attempt: result.attempt,
        outcome,
        report: (!empty).then(|| Box::new(report)),
        then: (outcome == Outcome::NotStarted).then_some(Then::Elsewhere),
    })
}

pub fn refusal(job_id: u64, attempt: u32, code: Code, message: &str) -> v1::Refusal {
    v1::Refusal { job_id, attempt, code: code.name().into(), message: message.into() }
}

pub fn fault_of(fault: &Fault) -> v1::Fault {
    v1::Fault {
        code: fault.code.name().into(),
        message: fault.message.clone(),
        retry_after_ms: fault.retry_after_ms,
        leader: String::new(),
    }
}

/// Tells a worker to kill a job.
pub fn tobekilled(job_id: u64, attempt: u32) -> v1::JobCommand {
    v1::JobCommand { job_id, attempt, command: v1::CommandKind::Tobekilled as i32 }
}

/// Adds parts to an outgoing frame, until it has the reply to a heartbeat. A reply names lost jobs without their attempts, so
/// under the number of a later heartbeat it would stop a job that the worker has leased again.
pub fn fill(out: &mut v1::NodeFrame, mut parts: impl Iterator<Item = v1::NodeFrame>) {
    while out.heartbeat.is_none()
        && let Some(part) = parts.next()
    {
        merge(out, part);
    }
}

/// At most one of the two may have the reply to a heartbeat.
pub fn merge(out: &mut v1::NodeFrame, part: v1::NodeFrame) {
    out.commands.extend(part.commands);
    // If the frame already has leases, those of the part are the empty end of an earlier request.
    if out.lease.is_none() {
        out.lease = part.lease;
    }
    match (&mut out.results, part.results) {
        (Some(all), Some(more)) => {
            all.accepted.extend(more.accepted);
            all.refused.extend(more.refused);
            all.retry.extend(more.retry);
        }
        (all @ None, more) => *all = more,
        (Some(_), None) => {}
    }
    out.heartbeat = out.heartbeat.take().or(part.heartbeat);
}

/// Adds a message from another part of the node to an outgoing frame.
pub fn push_into(out: &mut v1::NodeFrame, push: Push, reads: &mut OutputReads) {
    match push {
        Push::Read(read) => out.output_queries.extend(reads.begin(*read)),
        Push::Signal(WorkerSignal { job, attempt, gone: false, .. }) => out.commands.push(tobekilled(job, attempt)),
        Push::Signal(WorkerSignal { job, .. }) => out.heartbeat.get_or_insert_default().lost.push(job),
        Push::Drain => out.drain = true,
        Push::Leave(leave) => out.leave.get_or_insert_default().at_once |= leave.at_once,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(request_id: u64, jobs: &[u64]) -> v1::NodeFrame {
        let leases = jobs.iter().map(|&job_id| v1::Lease { job_id, ..v1::Lease::default() }).collect();
        let lease = v1::LeaseReply { request_id, leases, ..v1::LeaseReply::default() };
        v1::NodeFrame { lease: Some(lease), ..v1::NodeFrame::default() }
    }

    #[test]
    fn the_end_of_an_earlier_request_does_not_replace_leases() {
        let mut out = lease(2, &[7]);
        merge(&mut out, lease(1, &[]));
        assert_eq!(out, lease(2, &[7]));
        let mut out = v1::NodeFrame::default();
        merge(&mut out, lease(1, &[]));
        assert_eq!(out, lease(1, &[]));
    }

    #[test]
    fn replies_to_two_heartbeats_do_not_share_a_frame() {
        let reply = |seq, lost: &[u64]| v1::NodeFrame {
            heartbeat: Some(v1::HeartbeatReply { seq, lost: lost.into(), ..Default::default() }),
            ..Default::default()
        };
        let mut parts = [lease(1, &[9]), reply(1, &[7]), reply(2, &[])].into_iter();
        let mut out = v1::NodeFrame::default();
        fill(&mut out, &mut parts);
        assert_eq!(out, v1::NodeFrame { heartbeat: reply(1, &[7]).heartbeat, ..lease(1, &[9]) });
        assert_eq!(parts.next(), Some(reply(2, &[])));
    }

    #[test]
    fn a_retry_delay_is_checked() {
        let outcome = |outcome: v1::Outcome, ms| {
            let result = v1::JobResult { outcome: outcome as i32, retry_after_ms: Some(ms), ..Default::default() };
            read(result).map(|result| result.outcome).map_err(|fault| fault.code)
        };
        let max = moso_proto::result::RETRY_AFTER_MS_MAX;
        assert_eq!(outcome(v1::Outcome::Released, max), Ok(Outcome::Postponed { delay_ms: max.try_into().unwrap() }));
        assert_eq!(outcome(v1::Outcome::Released, max + 1), Err(Code::Invalid));
        assert_eq!(outcome(v1::Outcome::Finished, 5), Err(Code::Invalid));
    }

    #[test]
    fn accepted_results_are_counted_once() {
        let (counters, mut ack) = (Counters::default(), v1::ResultAck::default());
        for shard in [1, 2] {
            let statuses = vec![ResultStatus::Accepted, ResultStatus::Refused(Code::StaleAttempt)];
            settle(&counters, shard, &[(1, 1), (2, 1)], Ok(Reply::Results(statuses)), &mut ack);
        }
        settle(&counters, 3, &[(1, 1)], Err(Fault::not_leader(3)), &mut ack);
        let counted = |n: &std::sync::atomic::AtomicU64| n.load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!((counted(&counters.accepted), counted(&counters.refused)), (2, 2));
        assert_eq!((ack.accepted.len(), ack.refused.len(), ack.retry.len()), (2, 2, 1));
    }

    #[test]
    fn results_are_split_by_bytes_and_none_is_lost() {
        let result = |seq: u64, bytes: usize| JobResult {
            seq,
            attempt: 1,
            outcome: Outcome::Finished,
            report: Some(Box::new(Report { output: vec![0; bytes].into(), ..Report::default() })),
            then: None,
        };
        let parts = split((0..1_000).map(|seq| (seq as u16 % 2, result(seq, 4_096))).collect());
        assert!(parts.len() > 3 && parts.iter().all(|(_, part)| part.len() * 4_096 <= RESULTS_BYTES_MAX));
        let sent = parts.iter().flat_map(|(shard, part)| part.iter().map(|r| (*shard, r.seq)));
        assert!(
            sent.eq([0, 1].into_iter().flat_map(|shard| (shard..1_000).step_by(2).map(move |seq| (shard as u16, seq))))
        );
        assert_eq!(split(vec![(1, result(1, RESULTS_BYTES_MAX + 1))]).len(), 1);
        assert!(split(Vec::new()).is_empty());
    }
}
