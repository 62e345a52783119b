//! Kills jobs, and optionally the tasks that depend on them.

use futures::TryStreamExt as _;
use moso_client::Client;
use moso_data::{Error, Result};
use moso_proto::v1::act_request::Action;
use moso_proto::v1::{self, ActReply, ActRequest, Selector};
use std::collections::BTreeSet;

/// How to kill jobs.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Kill {
    /// The kill code that is recorded with the jobs.
    pub code: u32,
    /// Let running jobs finish their current attempt.
    pub soft: bool,
    /// Also kill the tasks that wait for the selected ones or read their outputs, directly or indirectly.
    pub downstream: bool,
    /// Only report what would change.
    pub dry_run: bool,
}

impl Kill {
    /// Kills the selected jobs.
    ///
    /// # Errors
    /// [`Error::Invalid`] if [`downstream`](Self::downstream) is set and the selector does not select whole tasks.
    pub async fn run(self, client: &Client, selector: Selector) -> Result<ActReply> {
        Ok(client.act(self.request(client, selector).await?).await?)
    }

    /// The request for [`Client::act`] that kills the selected jobs.
    ///
    /// # Errors
    /// The same as [`run`](Self::run).
    pub async fn request(self, client: &Client, mut selector: Selector) -> Result<ActRequest> {
        let Kill { code, soft, downstream, dry_run } = self;
        if downstream {
            let tasks = std::mem::take(&mut selector.tasks);
            if tasks.is_empty() || !selector.is_empty() {
                let text = "downstream tasks can be killed only with whole tasks: use --task, and no other filter";
                return Err(Error::Invalid(text.into()));
            }
            selector.tasks = with_downstream(client, tasks).await?;
        }
        let action = if soft { Action::Finish(v1::Finish { code }) } else { Action::Kill(v1::Kill { code }) };
        Ok(ActRequest { dry_run, ..ActRequest::new(selector, action) })
    }
}

/// These tasks and all live tasks downstream of them, in ascending order.
async fn with_downstream(client: &Client, mut unvisited: Vec<u64>) -> Result<Vec<u64>> {
    let mut found: BTreeSet<u64> = unvisited.iter().copied().collect();
    while !unvisited.is_empty() {
        let downstream = client.stream_tasks(Selector { upstream: unvisited, ..Selector::default() });
        unvisited = downstream.map_ok(|task| task.task_id).try_collect().await?;
        unvisited.retain(|task| found.insert(*task));
    }
    Ok(found.into_iter().collect())
}
