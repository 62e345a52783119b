//! Actions on any number of jobs.

use crate::net::pool::Node;
use crate::net::retry::{Failure, Tries};
use crate::net::stubs::selections;
use crate::{Client, Code, Error, Result};
use moso_proto::v1::bulk_request::Action;
use moso_proto::v1::{BulkProgress, BulkRequest};
use tonic::Status;

impl Client {
    /// Retries, kills, holds, releases, moves or deletes any number of jobs. The action may take longer than the call
    /// deadline, and continues at another node if its own fails. It retries a job only once, even if that fails again
    /// meanwhile. `progress` gets the number of jobs changed so far. Dropping the future stops the action.
    ///
    /// # Errors
    /// See [`Error`]. The message says how many jobs had been changed.
    pub async fn bulk(&self, mut request: BulkRequest, progress: impl FnMut(u64)) -> Result<BulkProgress> {
        self.check_has_cluster()?;
        let (actor, dry_run) = match request.action.as_mut().ok_or_else(|| Error::invalid("no action was specified"))? {
            Action::Act(request) => (&mut request.actor, request.dry_run),
            Action::Again(request) => (&mut request.actor, request.dry_run),
            Action::Delete(request) => (&mut request.actor, request.dry_run),
        };
        if actor.is_empty() {
            actor.clone_from(&self.options().author);
        }
        Box::pin(Run { client: self, request, progress, dry_run, earlier: 0, changed: 0 }.finish()).await
    }
}

struct Run<'a, P> {
    client: &'a Client,
    request: BulkRequest,
    progress: P,
    dry_run: bool,
    /// The jobs that earlier streams have changed, and those of the current one.
    earlier: u64,
    changed: u64,
}

impl<P: FnMut(u64)> Run<'_, P> {
    async fn finish(mut self) -> Result<BulkProgress> {
        self.client.refresh_when_due(None);
        let (mut tries, mut has_failed, mut interrupted) = (Tries::new(self.client, None), false, false);
        loop {
            let node = tries.node();
            let failure = match self.stream(&node).await {
                Ok(mut last) => {
                    let result = last.result.get_or_insert_default();
                    result.matched += self.earlier;
                    result.changed += self.earlier;
                    result.interrupted |= interrupted;
                    return Ok(BulkProgress { changed: result.changed, ..last });
                }
                Err(status) => Failure::of(&status, &node.address),
            };
            // A dry run starts over.
            let changed = if self.dry_run { 0 } else { self.changed };
            (self.earlier, self.changed) = (self.earlier + changed, 0);
            let is_refusal = matches!(failure, Failure::Later(Error::Unavailable { code: Code::Busy, .. }));
            interrupted |= !(self.dry_run || is_refusal || self.request.token.is_empty());
            if !std::mem::replace(&mut has_failed, true) || changed > 0 {
                tries.renew_budget();
            }
            tries.after(failure, &node.address).await.map_err(|error| match self.earlier {
                0 => error,
                jobs => error.with_note(&format!(
                    "at least {jobs} jobs were changed before that, and repeating the action changes the rest"
                )),
            })?;
        }
    }

    /// Gets a token if there is none yet, and follows the action until it has a result.
    async fn stream(&mut self, node: &Node) -> std::result::Result<BulkProgress, Status> {
        let deadline = self.client.options().call_deadline;
        let silence = |_| Status::deadline_exceeded("");
        for _ in 0..1 + usize::from(self.request.token.is_empty()) {
            let opened = tokio::time::timeout(deadline, selections(node).run_bulk(self.request.clone())).await;
            let mut messages = opened.map_err(silence)??.into_inner();
            while let Some(message) = tokio::time::timeout(deadline, messages.message()).await.map_err(silence)?? {
                (self.request.token, self.changed) = (message.token.clone(), message.changed);
                (self.progress)(self.earlier + self.changed);
                if message.result.is_some() {
                    return Ok(message);
                }
            }
        }
        Err(Status::unavailable("the node has ended the action without a result"))
    }
}
