//! Changes a task.

use super::JobsApi;
use super::bulk::Token;
use crate::serve::api::check;
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::leader::control::act::Act;
use moso_queue::leader::rights::Principal;
use moso_queue::records::command::{Action, Command, Reply, Update};
use moso_queue::records::setting::TaskSetting;

impl JobsApi {
    /// See [`Control::amend`](moso_queue::leader::control::Control::amend).
    pub(crate) async fn amend_request(
        &self,
        who: &Principal,
        request: v1::AmendRequest,
        request_id: Option<u64>,
        by_panda: bool,
    ) -> Result<v1::AgainReply, Fault> {
        let task = self.task(request.task_id).await?;
        let (actor, verb) = (who.name_or(&request.actor).to_owned(), if request.retry { "retry" } else { "change" });
        // Even if the client has no ID, this node may have to repeat its own call to the shard.
        let request_id = request_id.unwrap_or_else(rand::random);
        // PanDA's retries concern only the jobs that have ended.
        let ends_backoffs = request.retry && !by_panda;
        let mut tally = self.control(who).amend((&task).into(), request, request_id, by_panda).await?;
        if ends_backoffs && task.ended_ms == 0 {
            let selector = v1::Selector { tasks: vec![task.task_id], ..v1::Selector::default() };
            let act = Act {
                action: Action::Retry(0),
                selection: selector.into(),
                actor: actor.as_str().into(),
                dry_run: false,
            };
            self.end_backoffs(who, &act, &Token::default(), &mut tally).await?;
        }
        if who.is_anyone() || *who.user != *task.owner {
            self.guard.did(&actor, verb, format!("task {}", task.task_id), format!("{} changed", tally.changed));
        }
        Ok(tally.retry_reply())
    }

    /// Returns the task as it was before the change.
    pub(crate) async fn change_setting(
        &self,
        who: &Principal,
        id: u64,
        setting: TaskSetting,
        actor: &str,
    ) -> Result<v1::TaskView, Fault> {
        let (task, (shard, seq)) = (self.task_for(who, id).await?, self.job_shard(id)?);
        self.control(who).check_owner(&(&task).into())?;
        let (actor, outcome) = (check::name("actor", who.name_or(actor))?, setting.to_string());
        let command = Command::Update(Box::new(Update::Set { task: seq, setting }));
        if let Reply::Refused(refusal) = self.router.command(shard, command.to_bytes().into()).await? {
            return Err(refusal.into());
        }
        if who.is_anyone() || *who.user != *task.owner {
            self.guard.did(actor, "change", format!("task {id}"), outcome);
        }
        Ok(task)
    }
}
