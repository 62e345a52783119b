//! The connected workers with their resources, and those that fell silent.

use super::{PageError, PageRequest, Visit, show};
use askama::Template;
use moso_proto::v1::{WorkerList, WorkersRequest};
use serde::Serialize;

const ROWS: u32 = 200;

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
