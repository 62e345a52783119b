//! The connected workers with their resources, and those that fell silent.

use super::filter::Filter;
use super::{PageError, PageRequest, Visit, show};
use askama::Template;
use axum::http::StatusCode;
use moso_proto::ListOrder;
use moso_proto::v1::{JobView, ListRequest, Selector, WorkerList, WorkerView, WorkersRequest};
use serde::Serialize;

const ROWS: u32 = 200;
/// Maximum number of workers, and of running jobs of its queues, among which one worker is looked for.
const SEARCHED: u32 = 10_000;

#[derive(Template, Serialize)]
#[template(path = "workers.html")]
pub struct Workers {
    queue: String,
    workers: WorkerList,
}

impl Workers {
    fn has_more(&self) -> bool {
        self.workers.present + self.workers.silent > self.workers.workers.len() as u64
    }
}

pub async fn page(visit: &Visit<'_>, ask: &PageRequest) -> Result<Workers, PageError> {
    let queue = ask.field("queue").trim().to_owned();
    let workers = visit.workers(WorkersRequest { queue: queue.clone(), limit: ROWS }).await?;
    Ok(Workers { queue, workers })
}

#[derive(Template, Serialize)]
#[template(path = "worker.html")]
pub struct WorkerPage {
    worker: WorkerView,
    #[serde(serialize_with = "super::jobs::as_json")]
    jobs: Vec<JobView>,
    /// The address of its machine's history.
    #[serde(skip)]
    history: String,
}

impl WorkerPage {
    /// The jobs are listed a moment after the worker was asked.
    fn count(&self) -> u32 {
        self.worker.jobs.max(self.jobs.len() as u32)
    }
}

pub async fn one(visit: &Visit<'_>, name: &str) -> Result<WorkerPage, PageError> {
    let all = visit.workers(WorkersRequest { limit: SEARCHED, ..WorkersRequest::default() }).await?.workers;
    let missing = || PageError::new(StatusCode::NOT_FOUND, format!("no worker named {name:?} is connected"));
    let worker =
        all.into_iter().filter(|worker| worker.name == name).min_by_key(|worker| worker.silent).ok_or_else(missing)?;
    let mut jobs = Vec::new();
    for queue in worker.queues.iter().filter(|_| worker.jobs > 0) {
        let states = show::RUNNING.split(',').map(str::to_owned).collect();
        let selector = Some(Selector { queue: queue.clone(), states, ..Selector::default() });
        let page = visit.list_jobs(ListRequest::first_page(selector, ListOrder::Newest, SEARCHED)).await?;
        jobs.extend(page.jobs.into_iter().filter(|job| job.worker == name));
    }
    let machine = Filter { columns: vec![("machine".into(), worker.machine.clone())], ..Filter::default() };
    Ok(WorkerPage { worker, jobs, history: machine.at("/history") })
}
