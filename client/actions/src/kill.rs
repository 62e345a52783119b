//! Kills jobs, and optionally the tasks that depend on them.

use moso_client::Client;
use moso_client::v1::{BulkRequest, Selection, bulk_request};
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
        Ok(client.bulk(self.request(client, selector.into()).await?, drop).await?.result.unwrap_or_default().into())
    }

    /// The request for [`Client::bulk`] that kills the selected jobs.
    ///
    /// # Errors
    /// The same as [`run`](Self::run).
    pub async fn request(self, client: &Client, mut selection: Selection) -> Result<BulkRequest> {
        let Kill { code, soft, downstream, dry_run } = self;
        if downstream {
            let tasks = std::mem::take(&mut selection.selector.get_or_insert_default().tasks);
            if tasks.is_empty() || !selection.is_empty() {
                let text = "downstream tasks can be killed only with whole tasks: use --task, and no other filter";
                return Err(Error::Invalid(text.into()));
            }
            selection.selector.get_or_insert_default().tasks = with_downstream(client, tasks).await?;
        }
        let action = if soft { Action::Finish(v1::Finish { code }) } else { Action::Kill(v1::Kill { code }) };
        let request = ActRequest { action: Some(action), dry_run, ..ActRequest::default() };
        Ok(selection.bulk(bulk_request::Action::Act(request)))
    }
}

/// These tasks and all live tasks downstream of them, in ascending order.
async fn with_downstream(client: &Client, mut unvisited: Vec<u64>) -> Result<Vec<u64>> {
    let mut found: BTreeSet<u64> = unvisited.iter().copied().collect();
    while !unvisited.is_empty() {
        unvisited = client.downstream_tasks(unvisited).await?;
        unvisited.retain(|task| found.insert(*task));
    }
    Ok(found.into_iter().collect())
}
