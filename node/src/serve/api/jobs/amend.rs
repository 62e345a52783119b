//! Changes a task.

use super::JobsApi;
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;

impl JobsApi {
    /// See [`Control::amend`](moso_queue::leader::control::Control::amend).
    pub(crate) async fn amend_request(
        &self,
        who: &Principal,
        request: v1::AmendRequest,
        by_panda: bool,
    ) -> Result<v1::AgainReply, Fault> {
        self.needs_steps().await?;
        let task = self.task(request.task_id).await?;
        let (actor, verb) = (who.name_or(&request.actor).to_owned(), if request.retry { "retry" } else { "change" });
        let tally = self.control(who).amend((&task).into(), request, by_panda).await?;
        if who.is_anyone() || *who.user != *task.owner {
            self.guard.did(&actor, verb, format!("task {}", task.task_id), format!("{} changed", tally.changed));
        }
        Ok(tally.retry_reply())
    }
}
