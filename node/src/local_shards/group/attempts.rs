//! Tells the node's [`Health`](moso_queue::dispatch::health::Health) how attempts end, before their results are
//! proposed, and adds what follows from it: a failure that was the place's fault does not count.

use crate::shared_state::NodeState;
use crate::shared_state::dispatch::Accounting;
use crate::shared_state::metadata::Metadata;
use crate::shared_state::places::machine;
use moso_queue::dispatch::Place;
use moso_queue::dispatch::health::{Attempt, Circumstances};
use moso_queue::dispatch::pick::Preferences as _;
use moso_queue::records::command::{JobResult, Outcome};
use moso_queue::records::plan::{Rule, Then};
use moso_queue::{ClassKey, Job, Machine};

/// Maximum jobs among which a failure looks for those that keep running. The oldest come first, and they are leased first.
const EXAMINED_MAX: usize = 128;
/// A job keeps running if it has run this many times as long as one that failed, and this much longer.
const LONGER_FACTOR: u64 = 3;
const LONGER_MS: u64 = 2_000;

pub fn observe(session: u64, results: &mut [JobResult], jobs: &Machine, node_state: &NodeState) {
    note_returns(session, results, jobs, node_state);
    let machine = std::cell::LazyCell::new(|| machine(jobs.worker(session)));
    for result in results {
        let has_failed = matches!(result.outcome, Outcome::Failed | Outcome::FailedForGood);
        let has_finished = result.outcome == Outcome::Finished;
        let matters = || node_state.dispatch.places().has_failures() || !node_state.meta.load().exclusions().is_empty();
        if !(has_failed || has_finished && matters()) {
            continue;
        }
        let Some(job) = job_of(result, session, jobs) else { continue };
        let class = &jobs.classes().get(job.class).key;
        let attempt = Attempt {
            job: (jobs.shard().0, job.seq),
            task: (jobs.shard().0, job.task),
            owner: class.owner.clone(),
            handler: class.handler(),
            place: Place { queue: class.queue, machine: (*machine).clone() },
            leased_ms: job.leased_ms,
            ended_ms: node_state.clock.wall_ms().max(jobs.now_ms()),
        };
        match has_failed {
            true => result.then = failed(result, job, &attempt, jobs, node_state),
            false => node_state.finished(&attempt),
        }
    }
}

/// The job that a result will end, unless it was killed.
fn job_of<'a>(result: &JobResult, session: u64, jobs: &'a Machine) -> Option<&'a Job> {
    let is_its = |job: &&Job| job.attempt == result.attempt && job.session == session && job.state.is_leased();
    jobs.job(result.seq).filter(is_its).filter(|job| job.kill == 0)
}

/// Pauses the tasks whose jobs the worker could not start, and resumes those whose jobs it has run.
fn note_returns(session: u64, results: &[JobResult], jobs: &Machine, node_state: &NodeState) {
    let places = node_state.dispatch.places();
    if !places.has_returns() && results.iter().all(|result| result.outcome != Outcome::NotStarted) {
        return;
    }
    places.change_returns(|returns| {
        for (result, job) in results.iter().filter_map(|result| Some((result, job_of(result, session, jobs)?))) {
            match result.outcome {
                Outcome::NotStarted => returns.returned(jobs, job, node_state.clock.mono_ms()),
                Outcome::Finished | Outcome::Failed | Outcome::FailedForGood => returns.ran(jobs, job),
                _ => {}
            }
        }
    });
}

/// Notes a failure, and returns what follows.
fn failed(result: &JobResult, job: &Job, attempt: &Attempt, jobs: &Machine, node_state: &NodeState) -> Option<Then> {
    let task = jobs.task(job.task)?;
    let rules = task.plan.as_ref().map_or(&[][..], |plan| &plan.policy.rules);
    let report = result.report.as_deref().cloned().unwrap_or_default();
    let ruled = Rule::find(rules, &report).or(result.then);
    let class = &jobs.classes().get(job.class).key;
    if let Some(Then::Memory { percent, most_mib }) = ruled {
        // The largest worker gets its turn before the job asks for more than any has.
        let home = if job.home == 0 { class.queue } else { job.home };
        let used_mib = u32::try_from(report.memory_peak_kib >> 10).unwrap_or(u32::MAX).max(class.memory_mib);
        let largest = node_state.most_memory_mib(home, class).filter(|mib| *mib > used_mib);
        let most_mib = largest.filter(|mib| most_mib == 0 || *mib < most_mib).unwrap_or(most_mib);
        return Some(Then::Memory { percent, most_mib });
    }
    // A user chooses the names and results of their own workers, and must not be able to exclude a place for everybody.
    if node_state.meta.load().is_own_worker(jobs.worker(job.session), &class.owner, class.queue) {
        return ruled.filter(|then| *then == Then::Free).or(result.then).or(Some(Then::Elsewhere));
    }
    // Everybody can read an exclusion, so it names the job instead of quoting the error's text, which may be its output.
    let id = jobs.shard().id(job.seq);
    let error = match report.errors.first() {
        Some((source, code, _)) => format!("{source} {code} (job {id})"),
        None => format!("exit code {} (job {id})", report.exit_code),
    };
    let circumstances =
        Circumstances { error, ..running(job, attempt, jobs, &node_state.meta, &node_state.accounting) };
    node_state.dispatch.places().change_health(|health| health.failed(attempt, &circumstances));

    let is_last = job.attempt >= job.last_attempt;
    let next = || ClassKey {
        queue: if job.home == 0 { class.queue } else { job.home },
        avoid: class.queue,
        ..ClassKey::clone(class)
    };
    let has_another = is_last && node_state.better_place(&next(), &attempt.place).is_some_and(|to| to.place.is_some());
    let (meta, now_ms) = (node_state.meta.load(), node_state.clock.wall_ms());
    let is_excluded = |place: &Place| {
        meta.queue_by_id(place.queue).is_some_and(|queue| meta.is_excluded(&queue.name, &place.machine, now_ms))
    };
    node_state.dispatch.places().change_health(|health| {
        let is_free = ruled == Some(Then::Free) || health.excuse(attempt, &is_excluded, has_another);
        if !is_free && (is_last || ruled == Some(Then::Stop)) || result.outcome == Outcome::FailedForGood {
            health.ended(attempt.job);
        }
        if is_free { Some(Then::Free) } else { result.then.or(Some(Then::Elsewhere)) }
    })
}

/// Where jobs like one that has failed keep running: those of its task, or other single jobs of its owner.
fn running(
    job: &Job,
    attempt: &Attempt,
    jobs: &Machine,
    metadata: &Metadata,
    accounting: &Accounting,
) -> Circumstances {
    let is_single = |job: &Job| jobs.task(job.task).is_some_and(|task| task.jobs == 1);
    let is_alone = is_single(job);
    let took_ms = attempt.ended_ms.saturating_sub(attempt.leased_ms);
    let before_ms = attempt.ended_ms.saturating_sub(took_ms.saturating_mul(LONGER_FACTOR).saturating_add(LONGER_MS));
    let others = jobs.jobs().from(if is_alone { 0 } else { job.task }).take(EXAMINED_MAX);
    let (mut found, meta) = (Circumstances::default(), metadata.load());
    for other in others.filter(|other| other.state.is_leased() && other.leased_ms < before_ms) {
        let class = &jobs.classes().get(other.class).key;
        if other.task == job.task
            || is_alone && class.owner == attempt.owner && class.handler() == attempt.handler && is_single(other)
        {
            let is_here = class.queue == attempt.place.queue;
            found.runs_at_other_queue |= !is_here && meta.is_in(class.queue, job.home);
            found.runs_at_other_machine |= is_here && machine(jobs.worker(other.session)) != attempt.place.machine;
        }
    }
    let at_queue = accounting.usage().queue_leased.get(&attempt.place.queue).copied().unwrap_or(0);
    Circumstances { running: at_queue.max(jobs.classes().get(job.class).leased()), ..found }
}
