//! Queues: do they have workers, do their jobs succeed, and what do their jobs wait for?

use super::chart::Chart;
use super::failures::{FEW, FailedJobs};
use super::filter::{Filter, address};
use super::{PageError, PageRequest, Visit, see_other, show};
use crate::format::exclusions::{self, Decision};
use crate::format::{outages, text};
use askama::Template;
use axum::response::Response;
use moso_history::{DAY, Query, Sum};
use moso_overview::waits::is_stuck;
use moso_proto::ListOrder;
use moso_proto::object::outages::Outages;
use moso_proto::object::{Queue, QueueState, kind};
use moso_proto::pool::{Patterns, is_pool};
use moso_proto::v1::{CountRequest, Explanation, ListRequest, LiveCount, Selector, WorkerList, WorkersRequest};
use moso_proto::view::QueueView;
use moso_proto::{JobState, exclusion};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::HashMap;

/// Rows in lists.
const QUEUES: usize = 200;
const USERS: usize = 20;
const WORKERS: u32 = 20;

#[derive(Template, Serialize)]
#[template(path = "queues.html")]
pub struct Queues {
    line: String,
    queues: Vec<Row>,
    more: usize,
    /// Lists of queues for which jobs wait.
    pools: Vec<QueueView>,
}

#[derive(Serialize)]
struct Row {
    name: String,
    state: String,
    reason: String,
    /// What keeps work away from it.
    excluded: String,
    counts: QueueView,
    /// Jobs that ended in the last day. `None`: there is no history.
    day: Option<Ended>,
}

/// Jobs and attempts that have ended.
#[derive(Serialize)]
struct Ended {
    jobs: u64,
    finished: u64,
    mean_wait_ms: u64,
    attempts: u64,
    failed_attempts: u64,
}

impl Ended {
    fn of(sum: &Sum) -> Ended {
        let Sum { jobs, finished, attempts, failed_attempts, .. } = *sum;
        Ended { jobs, finished, attempts, failed_attempts, mean_wait_ms: sum.wait_ms / sum.jobs.max(1) }
    }

    /// The attempts that failed, in percent.
    fn failed(&self) -> String {
        percent(self.failed_attempts, self.attempts)
    }

    /// The jobs that did not finish, in percent.
    fn lost(&self) -> String {
        percent(self.jobs - self.finished, self.jobs)
    }
}

/// Only none is 0.
fn percent(part: u64, all: u64) -> String {
    match part * 100 / all.max(1) {
        0 if part > 0 => "< 1".to_owned(),
        whole => whole.to_string(),
    }
}

pub async fn list(visit: &Visit<'_>, ask: &PageRequest) -> Result<Queues, PageError> {
    let line = ask.field("q").trim().to_owned();
    let objects = visit.objects::<Queue>(kind::QUEUE).await?;
    let (pools, queues): (Vec<_>, Vec<_>) =
        visit.cluster().await?.queues.into_iter().partition(|queue| is_pool(&queue.queue));
    let mut counts: HashMap<String, QueueView> = queues.into_iter().map(|view| (view.queue.clone(), view)).collect();
    let query = Query::by(["queue"]).since(DAY);
    let ended = visit.history_sums(&query).await?;
    let day = |name: &str| {
        let sum = ended.as_ref()?.iter().find(|(group, _)| group[0] == name)?.1;
        Some(Ended::of(&sum))
    };
    let (wanted, decided) = (line.to_lowercase(), decisions(visit).await?);
    let named = objects.into_iter().filter(|(name, _)| !is_pool(name) && name.to_lowercase().contains(&wanted));
    let row = |(name, queue): (String, Queue)| {
        let (state, counts) = (state(&queue), counts.remove(&name).unwrap_or_default());
        Row {
            day: day(&name),
            state,
            reason: queue.reason,
            excluded: exclusions::summary(&decided, &name),
            counts,
            name,
        }
    };
    let mut queues: Vec<Row> = named.map(row).collect();
    queues.sort_by_key(|row| Reverse(row.counts.ready + row.counts.leased));
    let more = queues.len().saturating_sub(QUEUES);
    queues.truncate(QUEUES);
    Ok(Queues { line, queues, more, pools: pools.into_iter().filter(|pool| pool.ready > 0).collect() })
}

pub(super) async fn decisions(visit: &Visit<'_>) -> Result<Vec<Decision>, PageError> {
    Ok(exclusions::current(visit.objects(exclusion::KIND).await?))
}

/// The current state. A pause with a time limit ends by itself.
fn state(queue: &Queue) -> String {
    let over = queue.until_ms > 0 && queue.until_ms <= text::now_ms();
    let state = if over { QueueState::Online } else { queue.state };
    format!("{state:?}").to_lowercase()
}

#[derive(Template, Serialize)]
#[template(path = "queue.html")]
pub struct QueuePage {
    name: String,
    /// Whether the queue has both jobs and workers.
    verdict: &'static str,
    state: String,
    settings: Queue,
    outages: Outages,
    exclusions: Vec<Decision>,
    counts: QueueView,
    /// Jobs that are ready for this queue and for others.
    shared: u64,
    day: Option<Chart>,
    ended: Option<Ended>,
    /// Whose jobs wait and run here.
    users: Vec<LiveCount>,
    /// The sum of all users. Unlike `counts`, it has the jobs of a pool that other queues run.
    total: LiveCount,
    workers: WorkerList,
    /// Why one of the ready jobs waits.
    example: Option<Explanation>,
    failures: FailedJobs,
    kinds: crate::format::kinds::KindCounts,
}

impl QueuePage {
    /// The address of a page about the jobs of one kind in these states.
    fn of_kind(&self, path: &str, kind: &str, states: &str) -> String {
        let states = states.split_terminator(',').map(str::to_owned).collect();
        let selector = Selector { queue: self.name.clone(), states, ..Selector::default() };
        address(path, [("q", &*Filter { kind: kind.to_owned(), ..selector.into() }.to_string())])
    }

    fn outage_lines(&self) -> Vec<String> {
        outages::describe(&self.outages).lines().map(str::to_owned).collect()
    }
}

pub async fn one(visit: &Visit<'_>, name: &str) -> Result<QueuePage, PageError> {
    let found = visit.object::<Queue>(kind::QUEUE, name).await?;
    let settings = found
        .ok_or_else(|| PageError::new(axum::http::StatusCode::NOT_FOUND, format!("no queue is named {name:?}")))?;
    let selector = Selector { queue: name.to_owned(), ..Selector::default() };
    let ready = Selector { states: vec![JobState::Activated.to_string()], ..selector.clone() };
    let count = CountRequest { selector: Some(selector.clone()), by_owner: true, ..CountRequest::default() };
    let (cluster, mut users, workers, ready) = tokio::try_join!(
        visit.cluster(),
        visit.count_live(count),
        visit.workers(WorkersRequest { queue: name.to_owned(), limit: WORKERS }),
        visit.list_jobs(ListRequest::first_page(ready, ListOrder::Newest, 1)),
    )?;
    let mut total = LiveCount::default();
    users.iter().for_each(|user| total += user);
    users.truncate(USERS);
    let has_it = |view: &&QueueView| !is_pool(name) && is_pool(&view.queue) && Patterns::new(&view.queue).have(name);
    let shared = cluster.queues.iter().filter(has_it).map(|pool| pool.ready).sum();
    let counts = cluster.queues.into_iter().find(|view| view.queue == name).unwrap_or_default();
    let example = match ready.jobs.first() {
        Some(job) => Some(visit.explain(job.job_id).await?),
        None => None,
    };
    let filter = Filter::from(selector);
    let sums = visit.history(&filter, &["queue"], DAY).await?;
    let exclusions: Vec<Decision> = decisions(visit).await?.into_iter().filter(|one| one.queue == name).collect();
    let is_excluded = exclusions.iter().any(|one| one.machine.is_empty() && one.excludes());
    let outages = visit.object(kind::OUTAGES, name).await?;
    Ok(QueuePage {
        verdict: if is_excluded {
            "This queue is excluded."
        } else if counts.ready == 0 && shared > 0 {
            "The only ready jobs are those that can also run in other queues."
        } else {
            verdict(&settings, &counts, example.as_ref().is_some_and(is_stuck))
        },
        exclusions,
        state: state(&settings),
        settings,
        outages: outages.unwrap_or_default(),
        day: visit.day(&filter).await?,
        ended: sums.and_then(|sums| sums.first().map(|(_, sum)| Ended::of(sum))),
        users,
        total,
        workers,
        example,
        kinds: visit.kinds(name).await?,
        failures: visit.failed_jobs(&filter, FEW).await?,
        name: name.to_owned(),
        counts,
        shared,
    })
}

/// Closes a queue or opens it again, and shows it.
pub async fn change(visit: &Visit<'_>, ask: &PageRequest) -> Result<Response, PageError> {
    let (name, reason) = (ask.field("name"), ask.field("reason"));
    let (state, reason) = match ask.field("action") {
        "pause" => (QueueState::Paused, reason),
        "resume" => (QueueState::Online, ""),
        _ => return Err(PageError::bad_request("the action must be pause or resume")),
    };
    visit.client.set_queue_state(name, state, 0, reason).await?;
    Ok(see_other(show::queue(name)))
}

/// `is_stuck`: a ready job cannot start at any worker.
fn verdict(queue: &Queue, counts: &QueueView, is_stuck: bool) -> &'static str {
    let closed = matches!(state(queue).as_str(), "paused" | "offline");
    match (counts.ready, counts.leased, counts.waiting_workers) {
        (1.., ..) if closed => "Jobs will wait until the queue is resumed.",
        (0, 0, 0) => "No jobs are ready or running.",
        (0, 0, _) => "Workers are waiting for jobs.",
        (0, ..) => "All its jobs are running.",
        (_, 0, 0) if !is_pool(&counts.queue) => "Jobs are waiting, but no worker is requesting them.",
        _ if is_stuck => "Not all jobs can start: see the reason below.",
        _ if is_pool(&counts.queue) => "Jobs are waiting for free capacity in any of these queues.",
        (_, _, 0) => "All workers are busy, and more jobs are waiting.",
        _ => "Jobs are waiting even though workers are available: see the reason below.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_says_whether_it_is_fed() {
        let of = |ready, leased, waiting_workers| {
            let counts = QueueView { ready, leased, waiting_workers, ..QueueView::default() };
            verdict(&Queue::default(), &counts, false)
        };
        assert!(of(5, 0, 0).contains("no worker") && of(5, 3, 0).contains("busy") && of(0, 0, 2).contains("for jobs"));
        let paused = Queue { state: QueueState::Paused, ..Queue::default() };
        assert!(verdict(&paused, &QueueView { ready: 1, ..QueueView::default() }, true).contains("resumed"));
        let busy = QueueView { ready: 1, leased: 3, ..QueueView::default() };
        assert!(verdict(&Queue::default(), &busy, true).contains("Not all"));
        assert_eq!((state(&paused), state(&Queue { until_ms: 1, ..paused }).as_str()), ("paused".into(), "online"));
    }
}
