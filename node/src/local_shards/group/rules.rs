//! Applies the operator's retry rules to results before they are proposed. Only the shard's leader knows the queue and
//! label of every job, and the log records its decisions.

use super::attempts;
use crate::shared_state::NodeState;
use bytes::Bytes;
use moso_proto::rules::Failure;
use moso_queue::Machine;
use moso_queue::meta::MetaView;
use moso_queue::records::command::{Command, JobResult, Outcome, has_results};
use moso_queue::records::plan::Then;

/// Adds the retry decision to each failed attempt in an encoded command.
pub fn add_to(command: Bytes, jobs: &Machine, node_state: &NodeState) -> Bytes {
    if !has_results(&command) {
        return command;
    }
    // A command that cannot be decoded is refused when it is applied.
    let Ok(Command::Results { session, mut results }) = Command::decode(command.clone()) else { return command };
    let meta = node_state.meta.load();
    for result in results.iter_mut().filter(|result| result.outcome == Outcome::Failed) {
        result.then = then(result, jobs, &meta).or(result.then);
    }
    attempts::observe(session, &mut results, jobs, node_state);
    match results.iter().any(|result| result.then.is_some()) {
        true => Command::Results { session, results }.to_bytes().into(),
        false => command,
    }
}

fn then(result: &JobResult, jobs: &Machine, meta: &MetaView) -> Option<Then> {
    let job = jobs.job(result.seq).filter(|job| job.attempt == result.attempt)?;
    let class = &jobs.classes().get(job.class).key;
    let report = result.report.as_deref();
    let errors = report.into_iter().flat_map(|report| &report.errors);
    let failure = Failure {
        queue: meta.queue_by_id(class.queue).map_or("", |queue| &queue.name),
        label: &class.label,
        exit_code: report.map_or(0, |report| report.exit_code),
        errors: errors.map(|(source, code, text)| (&**source, *code, &**text)).collect(),
    };
    let (then, matching) = meta.rules().judge(&failure);
    for row in matching {
        let name = meta.rules().rows[row].name.clone();
        metrics::counter!("moso_retry_rules_total", "rule" => name).increment(1);
    }
    then.map(Then::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::{JobState, ShardId};
    use moso_queue::records::command::{EntryBuilder, Submit, SubmitJob};
    use moso_queue::records::job::Report;
    use moso_queue::records::task::RetryPolicy;
    use moso_queue::{ClassKey, Effects};

    #[test]
    fn a_fault_of_the_site_uses_up_no_attempt() {
        let mut jobs = Machine::new(ShardId(1));
        let submit = Submit {
            class: ClassKey { queue: 1, cores: 1, ..ClassKey::default() },
            retry: RetryPolicy { max_attempts: 2, ..RetryPolicy::default() },
            jobs: vec![SubmitJob::default()],
            ..Submit::default()
        };
        let node_state = crate::local_shards::local::tests::leader().0.node_state.clone();
        let mut run = |command: Bytes| {
            let mut entry = EntryBuilder::default();
            entry.push(&add_to(command, &jobs, &node_state));
            jobs.apply(entry.finish(1), &mut Effects::default(), &mut Vec::new()).unwrap();
            jobs.job(2).map(|job| (job.state, job.attempt, job.last_attempt))
        };
        run(Command::Level(moso_proto::level::LEVEL).to_bytes().into());
        run(Command::Submit(Box::new(submit)).to_bytes().into());
        // PanDA's error for a file that could not be stored, then one of the payload, then the first again.
        for (attempt, code, last) in [(1, 1137, Some(3)), (2, 1305, Some(3)), (3, -1137, Some(4)), (4, 1305, None)] {
            let jobs = vec![2];
            let lease = Command::Lease { session: 7, worker: "w".into(), ttl_ms: 1, request: 1, queue: 0, jobs };
            run(lease.to_bytes().into());
            let report = Report { errors: vec![("pilot".into(), code, "".into())], ..Report::default() };
            let report = Some(Box::new(report));
            let results = vec![JobResult { seq: 2, attempt, outcome: Outcome::Failed, report, then: None }];
            let now = run(Command::Results { session: 7, results }.to_bytes().into());
            assert_eq!(now, last.map(|last| (JobState::Activated, attempt, last)), "attempt {attempt}");
        }
    }
}
