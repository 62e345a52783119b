//! Actions on any number of jobs.

use crate::net::pool::Node;
use crate::net::retry::{Failure, Tries};
use crate::net::stubs::jobs;
use crate::{Client, Code, Error, Result};
use moso_proto::v1::act_request::Action;
use moso_proto::v1::{ActProgress, ActReply, ActRequest, Retry, Selector};
use tonic::Status;

impl Client {
    /// Retries, kills, holds, releases, moves, reschedules or deletes any number of jobs, or changes their priority. If
    /// `actor` is empty, the client's author is used.
    ///
    /// The action may take longer than the call deadline, and continues at another node if its own fails. It retries a
    /// job only once, even if that fails again meanwhile. Dropping the future stops the action.
    ///
    /// # Errors
    /// See [`Error`]. The message says how many jobs had been changed. Jobs that could not be changed are not an error;
    /// the reply counts them.
    pub async fn act(&self, request: ActRequest) -> Result<ActReply> {
        Ok(self.act_with_progress(request, drop).await?.result.unwrap_or_default())
    }

    /// Runs the selected jobs again that ended without success. This is [`act`](Self::act) with a default [`Retry`].
    ///
    /// # Errors
    /// The same as [`act`](Self::act).
    pub async fn retry(&self, selector: Selector) -> Result<ActReply> {
        self.act(ActRequest::new(selector, Action::Retry(Retry::default()))).await
    }

    /// Like [`act`](Self::act), but `progress` gets the number of jobs changed so far, and the reply has the token.
    ///
    /// # Errors
    /// The same as [`act`](Self::act).
    pub async fn act_with_progress(&self, mut request: ActRequest, progress: impl FnMut(u64)) -> Result<ActProgress> {
        self.check_has_cluster()?;
        if request.actor.is_empty() {
            request.actor.clone_from(&self.options().author);
        }
        // A key can pass to another task, which a repeat of the action must not reach.
        if let Some(selector) = request.selector.as_mut().filter(|it| !it.key.is_empty() || !it.unique_key.is_empty()) {
            let Selector { key, command_digest, unique_key, owner, queue, kind, tasks, jobs, batch_job, .. } =
                selector.clone();
            let named = Selector {
                key,
                command_digest,
                unique_key,
                owner,
                queue,
                kind,
                tasks,
                jobs,
                batch_job,
                ..Selector::default()
            };
            let Some(task) = self.find_task(named).await? else {
                return Ok(ActProgress { result: Some(ActReply::default()), ..ActProgress::default() });
            };
            if !selector.unique_key.is_empty() {
                (selector.queue, selector.kind) = Default::default();
            }
            (selector.key, selector.unique_key, selector.command_digest) = Default::default();
            selector.tasks = vec![task.task_id];
        }
        let only_prepares = request.prepare;
        // These must not reach jobs that their own first attempt has made eligible again.
        let needs_token = matches!(request.action, Some(Action::Retry(_) | Action::Release(_) | Action::Delete(_)));
        request.prepare |= needs_token && !request.dry_run && request.token.is_empty();
        Box::pin(Run { client: self, request, progress, only_prepares, earlier: 0, changed: 0 }.finish()).await
    }
}

struct Run<'a, P> {
    client: &'a Client,
    request: ActRequest,
    progress: P,
    only_prepares: bool,
    /// The jobs that earlier streams have changed, and those of the current one.
    earlier: u64,
    changed: u64,
}

impl<P: FnMut(u64)> Run<'_, P> {
    async fn finish(mut self) -> Result<ActProgress> {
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
                    return Ok(ActProgress { changed: result.changed, ..last });
                }
                Err(status) => Failure::of(&status, &node.address),
            };
            // A dry run starts over.
            let changed = if self.request.dry_run { 0 } else { self.changed };
            (self.earlier, self.changed) = (self.earlier + changed, 0);
            let is_refusal = matches!(failure, Failure::Later(Error::Unavailable { code: Code::Busy, .. }));
            interrupted |= !(self.request.dry_run || is_refusal || self.request.prepare);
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

    /// Gets a token if it needs one, and follows the action until it has a result.
    async fn stream(&mut self, node: &Node) -> std::result::Result<ActProgress, Status> {
        let deadline = self.client.options().call_deadline;
        let silence = |_| Status::deadline_exceeded("");
        for _ in 0..1 + usize::from(self.request.prepare) {
            let opened = tokio::time::timeout(deadline, jobs(node).act_on_jobs(self.request.clone())).await;
            let mut messages = opened.map_err(silence)??.into_inner();
            while let Some(message) = tokio::time::timeout(deadline, messages.message()).await.map_err(silence)?? {
                (self.request.token, self.changed) = (message.token.clone(), message.changed);
                (self.progress)(self.earlier + self.changed);
                self.request.prepare = false;
                if message.result.is_some() || self.only_prepares {
                    return Ok(message);
                }
            }
        }
        Err(Status::unavailable("the node has ended the action without a result"))
    }
}
