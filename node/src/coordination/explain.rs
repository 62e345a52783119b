//! Explains why a job is not running. Checks what dispatch checks, with the same functions and in the same order: the
//! job itself, [`offer_at`] for its queue, [`Capped`], and [`WorkerOffer::mismatch`] for each worker that recently
//! asked for work.

mod caps;
mod fitting;
mod order;
mod places;
mod task_limit;

use crate::coordination::dispatch::Dispatcher;
use crate::coordination::successors;
use crate::local_shards::calls::{From, List};
use fitting::Fitting;
use futures::stream::{self, StreamExt as _};
use moso_proto::JobState;
use moso_proto::object::{QueueState, Subject};
use moso_proto::pool::is_pool;
use moso_proto::v1::{Explanation, Gate, JobCause, JobView, TaskView, WaitCause};
use moso_queue::ClassKey;
use moso_queue::dispatch::caps::Capped;
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::dispatch::pick::offer_at;
use moso_queue::dispatch::share::priority_at;
use moso_queue::leader::select::Filter;
use moso_queue::meta::{MetaView, QueueEntry};
use std::cmp::Reverse;
use std::marker::PhantomData;

/// The gates of a task's plan, each with the cause that a job has while it waits there.
const PLANNED: [(&str, WaitCause, JobCause); 3] = [
    ("tasks before it", WaitCause::OtherTasks, JobCause::AfterTasks),
    ("scouts", WaitCause::Scouts, JobCause::Scouts),
    ("input", WaitCause::Transfer, JobCause::Transfer),
];
/// Maximum queues of a pool whose workers are looked up concurrently.
const QUEUES_AT_ONCE: usize = 32;

pub async fn explain(job: &JobView, dispatcher: &Dispatcher) -> Explanation {
    let node_state = dispatcher.node_state();
    let (meta, now_ms) = (node_state.meta.load_full(), node_state.clock.wall_ms());
    let mut gates = Vec::from(job_gates(job, now_ms));
    gates.extend(plan_gates(job, dispatcher).await);
    gates.extend(task_limit::gate_for(job, dispatcher.router()).await);
    let of_queue = match meta.queue(&job.queue) {
        None => vec![gate("queue", WaitCause::NoQueue, false, format!("its queue {} no longer exists", job.queue))],
        Some(pool) if pool.is_pool() => pool_gates(job, pool, &meta, dispatcher).await,
        Some(queue) => queue_gates(job, queue, dispatcher).await.0,
    };
    // One queue of a pool is enough.
    let enough = is_pool(&job.queue) && of_queue.iter().any(|gate| gate.passed);
    let (cause, verdict) = match gates.iter().chain(of_queue.iter().filter(|_| !enough)).find(|gate| !gate.passed) {
        _ if is_leased(job) => {
            (WaitCause::None, format!("it is leased to worker {}, attempt {}", job.worker, job.attempt))
        }
        Some(gate) => (gate.cause(), gate.detail.clone()),
        None if is_pool(&job.queue) && places::returns(job, node_state) => {
            let text =
                format!("it failed at {}, and will run there again because no other queue can take it now", job.avoids);
            (WaitCause::Turn, text)
        }
        None if let Some(why) = order::passed_by(job, dispatcher).await => (WaitCause::Outranked, why),
        None => {
            let starting = of_queue.iter().find(|gate| gate.cause() == WaitCause::WorkersStarting);
            let note = starting.map(|gate| format!("; {}", gate.detail)).unwrap_or_default();
            let busy = match running_beside(job, &meta, dispatcher) {
                0 => String::new(),
                1 => "; the workers are busy with another job".to_owned(),
                jobs => format!("; the workers are busy with {jobs} other jobs"),
            };
            (WaitCause::Turn, format!("it is ready for the next worker that has room for it{busy}{note}"))
        }
    };
    gates.extend(of_queue);
    Explanation { job_id: job.job_id, state: job.state.clone(), gates, verdict, cause: cause.into() }
}

/// The number of jobs that run at the job's queue, or at the queues of its pool.
fn running_beside(job: &JobView, meta: &MetaView, dispatcher: &Dispatcher) -> u64 {
    let usage = dispatcher.node_state().accounting.usage();
    let running = |queue: u32| usage.queue_leased.get(&queue).copied().unwrap_or(0);
    match meta.queue(&job.queue) {
        Some(pool) if pool.is_pool() => meta.queues_of(pool.id).map(|queue| running(queue.id)).sum(),
        queue => queue.map_or(0, |queue| running(queue.id)),
    }
}

/// Explains a waiting job of a task that has no running job. `None`: it has one, or no job waits.
pub async fn why_waiting(task: &TaskView, dispatcher: &Dispatcher) -> Option<String> {
    let counts = task.steps.iter().flat_map(|step| &step.counts).chain(&task.counts);
    let has = |state: JobState| counts.clone().any(|count| count.state == state.name() && count.jobs > 0);
    if JobState::ALL.into_iter().any(|state| state.is_leased() && has(state)) {
        return None;
    }
    // The job that is closest to running.
    let state = [JobState::Activated, JobState::Defined, JobState::Throttled, JobState::Waiting]
        .into_iter()
        .find(|&s| has(s))?;
    let (shard, seq) = successors::locate(task.task_id);
    let filter = Filter { tasks: vec![seq], by_id: true, states: vec![state], ..Filter::default() };
    let mut from = From::Start;
    loop {
        let call = List::<JobView> { filter: filter.clone(), from, limit: 1, of: PhantomData };
        let page = dispatcher.router().query(shard, &call).await.ok()?;
        if let Some(job) = page.items.into_iter().next() {
            return Some(format!("job {} waits: {}", job.job_id, explain(&job, dispatcher).await.verdict));
        }
        from = page.next?;
    }
}

fn awaits_plan(job: &JobView) -> bool {
    PLANNED.iter().any(|(.., cause)| job.cause() == *cause)
}

/// The conditions of the task's plan that hold the job back. The task's verdict has the details.
async fn plan_gates(job: &JobView, dispatcher: &Dispatcher) -> Vec<Gate> {
    let why = if awaits_plan(job) {
        let task = successors::task(dispatcher.router(), successors::locate(job.task_id)).await;
        task.map_or_else(|fault| fault.message, |task| task.verdict)
    } else {
        String::new()
    };
    let gates = PLANNED.into_iter().filter_map(|(name, cause, of_job)| {
        let passed = job.cause() != of_job;
        // Few jobs have their input brought.
        (!passed || cause != WaitCause::Transfer)
            .then(|| gate(name, cause, passed, if passed { String::new() } else { why.clone() }))
    });
    gates.collect()
}

/// The conditions that must hold before a queue's workers can lease the job.
async fn queue_gates(job: &JobView, queue: &QueueEntry, dispatcher: &Dispatcher) -> (Vec<Gate>, Fitting) {
    let node_state = dispatcher.node_state();
    let (meta, now_ms) = (node_state.meta.load_full(), node_state.clock.wall_ms());
    let class = class_of(job, &meta);
    let workers = dispatcher.workers(queue.id).await;
    let fitting = Fitting::new(&workers, queue, &class, now_ms);
    let mut gates = vec![queue_gate(queue, &class, &fitting, is_pool(&job.queue), now_ms)];
    if !is_leased(job) {
        gates.extend(places::gates(&class, queue, node_state));
    }
    let caps = Capped::of(queue.id, &class, &meta);
    // A fitting worker is waiting, so it would have the job unless the limit on starts prevented that.
    let taken = is_leased(job) || fitting.waiting == 0 || fitting.best.is_err();
    gates.extend(caps.into_iter().map(|cap| match cap {
        (Capped::Starts(name), cap) => {
            let limit = Subject::of_key(&name).name();
            gate(
                "starts",
                WaitCause::StartRate,
                taken,
                format!("at most {cap} jobs that use {limit} may start per minute"),
            )
        }
        cap => caps::cap_gate(cap, &class, is_leased(job), &node_state.accounting, queue),
    }));
    let has_workers = is_leased(job) || fitting.best.is_ok() || fitting.coming.is_some();
    gates.push(gate("workers", fitting.cause(), has_workers, fitting.text(queue, &class, &node_state.accounting)));
    let note = fitting.coming.clone().filter(|note| !note.is_empty() && !is_leased(job));
    gates.extend(note.map(|note| gate("provisioner", WaitCause::WorkersStarting, true, note)));
    if job.state == "activated" {
        gates.push(gate("turn", WaitCause::Turn, true, turn(job, queue, dispatcher)));
    }
    (gates, fitting)
}

/// What each queue of a pool would do with the job. Those that are closest to taking it come first.
async fn pool_gates(job: &JobView, pool: &QueueEntry, meta: &MetaView, dispatcher: &Dispatcher) -> Vec<Gate> {
    let asked = meta.queues_of(pool.id).cloned().map(|queue| async move {
        let (gates, fitting) = queue_gates(job, &queue, dispatcher).await;
        let stop = gates.iter().position(|gate| !gate.passed);
        let shown = stop.or_else(|| gates.iter().position(|gate| gate.cause() == fitting.cause())).unwrap_or(0);
        let own = Gate { name: queue.name.clone(), ..gates[shown].clone() };
        let note = gates.iter().find(|gate| gate.cause() == WaitCause::WorkersStarting && stop.is_none()).cloned();
        let shown = [own].into_iter().chain(note).map(|gate| Gate { queue: queue.name.clone(), ..gate });
        (stop.unwrap_or(gates.len()), fitting.waiting, shown.collect::<Vec<_>>())
    });
    let asked: Vec<_> = asked.collect();
    let mut found: Vec<_> = stream::iter(asked).buffered(QUEUES_AT_ONCE).collect().await;
    found.sort_by_key(|&(passed, waiting, _)| Reverse((passed, waiting)));
    if found.is_empty() {
        return vec![gate("queue", WaitCause::NoQueue, false, format!("no queue matches {}", pool.name))];
    }
    found.into_iter().flat_map(|(.., gates)| gates).collect()
}

fn class_of(job: &JobView, meta: &MetaView) -> ClassKey {
    let id = |name: &str| meta.queue(name).map_or(0, |queue| queue.id);
    let needs = job.needs.clone().unwrap_or_default();
    ClassKey {
        queue: id(&job.queue),
        avoid: id(&job.avoids),
        near: job.near.join(",").into(),
        body_type: if job.body_type.is_empty() && job.ended_ms == 0 { ClassKey::UNTYPED } else { &job.body_type }
            .into(),
        owner: (*job.owner).into(),
        group: (*job.group).into(),
        label: (*job.label).into(),
        cores: needs.cores,
        memory_mib: needs.memory_mib,
        disk_mib: needs.disk_mib,
        wall_time_s: needs.wall_time_s,
        expected_s: needs.expected_s,
        resource_type: (*needs.resource_type).into(),
        tags: needs.tags.iter().map(|tag| (**tag).into()).collect(),
        ..ClassKey::default()
    }
}

/// Conditions of the job itself.
fn job_gates(job: &JobView, now_ms: u64) -> [Gate; 4] {
    let open =
        |name, cause, open: bool, detail: String| gate(name, cause, open, if open { String::new() } else { detail });
    let state = job.state.as_str();
    let planned = awaits_plan(job);
    let wait_s = job.ready_ms.saturating_sub(now_ms).div_ceil(1_000);
    let wait = humantime::format_duration(std::time::Duration::from_secs(wait_s));
    let held = job.log.iter().rev().find(|row| row.state == "throttled").map_or("held", |row| &row.reason);
    let earlier =
        if job.attempt > 0 { format!("; `moso job {}` shows what happened before", job.job_id) } else { String::new() };
    let next = match job.attempt {
        0 => "it",
        _ if job.cause() == JobCause::Postponed => "it asked to run again later, and",
        _ => "its next attempt",
    };
    [
        open(
            "not ended",
            WaitCause::Ended,
            job.ended_ms == 0,
            format!("it has ended as {state}{}", because(&job.reason)),
        ),
        open(
            "dependencies",
            WaitCause::OtherJobs,
            state != "waiting" || planned,
            format!("it waits for jobs {}", ids(&job.depends_on)),
        ),
        open(
            "hold",
            WaitCause::Held,
            state != "throttled",
            format!("it is {held}; run `moso release --job {}` to release it", job.job_id),
        ),
        open("time", WaitCause::Time, state != "defined" || wait_s == 0, format!("{next} starts in {wait}{earlier}")),
    ]
}

fn queue_gate(queue: &QueueEntry, class: &ClassKey, fitting: &Fitting, in_pool: bool, now_ms: u64) -> Gate {
    // A worker that fits the job in every other respect.
    let any = WorkerOffer::any_for(class);
    let gives = offer_at(queue, any, now_ms).is_some_and(|offer| offer.fits(class) || fitting.best.is_ok());
    let gives = gives && (!in_pool || queue.is_open(now_ms));
    let state = match queue.state_at(now_ms) {
        QueueState::Online => "online",
        QueueState::Offline => "offline",
        QueueState::Brokeroff => "brokeroff: it accepts no new jobs, but still runs the jobs it has",
        QueueState::Paused => "paused",
        QueueState::Test => "in test mode and runs only test jobs",
        QueueState::Standby => "in standby",
    };
    let is_closed = matches!(queue.state_at(now_ms), QueueState::Paused | QueueState::Offline);
    let cause = if is_closed { WaitCause::QueueClosed } else { WaitCause::QueueRestricted };
    gate("queue", cause, gives, format!("{} is {state}{}", queue.name, because(&queue.queue.reason)))
}

/// Describes the job's position in the dispatch order.
fn turn(job: &JobView, queue: &QueueEntry, dispatcher: &Dispatcher) -> String {
    let (facts, mut ready, mut top) = (dispatcher.node_state().facts(), 0_u64, None);
    dispatcher.each_hint(queue.id, &facts, |_, _, hint| {
        (ready, top) = (ready.saturating_add(hint.ready), top.max(hint.top(&facts)));
    });
    let first = top.map_or(job.priority, priority_at);
    let (node_state, priority) = (dispatcher.node_state(), job.priority);
    let meta = node_state.meta.load();
    let mut text =
        format!("jobs ready at {}: {ready}. The next job has priority {first}; this job has {priority}", queue.name);
    if let Some(share) = meta.share(&job.share).filter(|_| meta.shares().len() > 1) {
        let rank = node_state.accounting.order().rank(share.id).saturating_add(1);
        text += &format!(". Its share {} is number {rank} of {} in line", share.name, meta.shares().len());
    }
    text
}

fn gate(name: &str, cause: WaitCause, passed: bool, detail: String) -> Gate {
    Gate { name: name.into(), cause: cause.into(), passed, detail, queue: String::new() }
}

fn is_leased(job: &JobView) -> bool {
    matches!(job.state.as_str(), "sent" | "starting" | "running")
}

fn ids(jobs: &[u64]) -> String {
    let shown: Vec<String> = jobs.iter().take(3).map(u64::to_string).collect();
    let more = if jobs.len() > shown.len() { " and others" } else { "" };
    format!("{}{more}", shown.join(", "))
}

fn because(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(": {reason}") }
}
