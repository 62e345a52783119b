//! The first page, which says whether all is well; nodes and shards; and who did what.

use super::chart::Chart;
use super::errors::Failure;
use super::filter::Filter;
use super::{PageError, PageRequest, Visit, show};
use crate::format::exclusions::Decision;
use crate::format::health;
use crate::format::storage;
use askama::Template;
use moso_overview::waits::{self, Totals, Wait};
use moso_proto::exclusion::State;
use moso_proto::health::Status;
use moso_proto::pool::is_pool;
use moso_proto::v1::{AuditEntry, AuditRequest, Selector, TaskView};
use moso_proto::view::QueueView;
use serde::Serialize;
use std::cmp::Reverse;

/// Rows of the lists on the first page.
const TASKS: u32 = 10;
const ERRORS: usize = 10;
const QUEUES: usize = 20;
/// Maximum number of excluded places, that are named one by one.
const IDLE: usize = 5;
/// Entries on a page of the audit log.
const ENTRIES: u32 = 100;

#[derive(Template, Serialize)]
#[template(path = "now.html")]
pub struct Now {
    problems: Vec<Problem>,
    totals: Totals,
    /// How jobs ended in the last day.
    day: Option<Chart>,
    queues: Vec<QueueView>,
    more_queues: usize,
    /// Jobs that wait for any of several queues.
    pools: Vec<QueueView>,
    failures: Vec<Failure>,
    tasks: Vec<TaskView>,
    /// `false`: a shard has no leader, so tasks and failures are unknown.
    is_whole: bool,
}

/// What an operator should look at, and where.
#[derive(Serialize)]
pub struct Problem {
    text: String,
    page: String,
}

pub async fn now(visit: &Visit<'_>) -> Result<Now, PageError> {
    let all = Filter::default();
    let status = visit.status().await?;
    let of_nodes = health::problems(&status).into_iter().map(|one| Problem { text: one.text, page: "/cluster".into() });
    let (mut problems, totals): (Vec<_>, _) = (of_nodes.collect(), Totals::of(&status.cluster));
    let (is_whole, mut tasks, mut failures) = (waits::can_list(&status.cluster), Vec::new(), Vec::new());
    if is_whole {
        let (waits, silent);
        ((tasks, _), waits, silent) = tokio::try_join!(
            visit.newest_tasks(Selector::default(), TASKS),
            visit.waits(&status.cluster),
            visit.silent_workers()
        )?;
        failures = visit.by_error(&visit.recent_failures(&all, "24h").await?, ERRORS).await;
        problems.extend(waits.into_iter().map(waiting));
        problems.extend(silent.map(|text| Problem { text: text + ".", page: "/workers".into() }));
        problems.extend(failing(super::queues::decisions(visit).await?));
    }
    let mut counts = status.cluster.queues;
    counts.sort_by_key(|queue| Reverse(queue.ready + queue.leased));
    let (pools, mut queues): (Vec<_>, Vec<_>) = counts.into_iter().partition(|queue| is_pool(&queue.queue));
    let more_queues = queues.len().saturating_sub(QUEUES);
    queues.truncate(QUEUES);
    let day = visit.day(&all).await?;
    Ok(Now { problems, totals, day, queues, more_queues, pools, failures, tasks, is_whole })
}

/// The queues and machines that the cluster has excluded.
fn failing(mut all: Vec<Decision>) -> Vec<Problem> {
    all.retain(|one| one.exclusion.state == State::Failing);
    let problem = |text: String, page| Problem { text, page };
    match all.len() {
        0..=IDLE => all
            .iter()
            .map(|one| problem(format!("{} is excluded after job failures.", one.place()), show::queue(&one.queue)))
            .collect(),
        many => vec![problem(format!("{many} queues and machines are excluded after job failures."), "/queues".into())],
    }
}

fn waiting(Wait { text, queue, job, .. }: Wait) -> Problem {
    let page = match job {
        0 if queue.is_empty() => "/queues".into(),
        0 => show::queue(&queue),
        job => format!("/job/{job}"),
    };
    Problem { text, page }
}

#[derive(Template, Serialize)]
#[template(path = "cluster.html")]
pub struct ClusterPage {
    #[serde(rename = "cluster")]
    status: Status,
    problems: Vec<health::Problem>,
}

pub async fn page(visit: &Visit<'_>) -> Result<ClusterPage, PageError> {
    let status = visit.status().await?;
    Ok(ClusterPage { problems: health::problems(&status), status })
}

#[derive(Template, Serialize)]
#[template(path = "audit.html")]
pub struct Audit {
    entries: Vec<AuditEntry>,
    /// Where the next page starts; 0: this is the last one.
    before: u64,
}

pub async fn audit(visit: &Visit<'_>, ask: &PageRequest) -> Result<Audit, PageError> {
    let before = ask.field("before").parse().unwrap_or(0);
    let request = AuditRequest { before, limit: ENTRIES, ..AuditRequest::default() };
    let entries = visit.client.audit(request).await?.entries;
    let before = entries.last().filter(|_| entries.len() == ENTRIES as usize).map_or(0, |entry| entry.seq);
    Ok(Audit { entries, before })
}
