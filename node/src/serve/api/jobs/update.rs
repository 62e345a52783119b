//! Changes a task.

use super::JobsApi;
use super::bulk::Token;
use crate::serve::api::check;
use crate::serve::status::invalid;
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::leader::control::act::Act;
use moso_queue::leader::rights::Principal;
use moso_queue::records::command::{Action, Command, Reply, Update};
use moso_queue::records::plan::Rank;
use moso_queue::records::setting::TaskSetting;

impl JobsApi {
    pub(in crate::serve) async fn update_request(
        &self,
        who: &Principal,
        mut request: v1::UpdateTaskRequest,
    ) -> Result<v1::ActReply, Fault> {
        let rank = request.rank.take().map(|rank| {
            Rank::new(rank).ok_or_else(|| invalid(format!("the rank must be from -{0} to {0}, not {rank}", Rank::MAX)))
        });
        let settings =
            [request.max_running.take().map(TaskSetting::MaxRunning), rank.transpose()?.map(TaskSetting::Rank)];
        let (task_id, actor) = (request.task_id, request.actor.clone());
        let (request_id, asked_ago_ms) = (request.request_id, request.asked_ago_ms);
        let nothing =
            v1::UpdateTaskRequest { task_id, actor: actor.clone(), request_id, asked_ago_ms, ..Default::default() };
        let mut reply = v1::ActReply::default();
        if request != nothing || settings.iter().all(Option::is_none) {
            reply = self.amend_request(who, request, false).await?;
        }
        for setting in settings.into_iter().flatten() {
            self.change_setting(who, task_id, setting, &actor).await?;
        }
        Ok(reply)
    }

    /// See [`Control::amend`](moso_queue::leader::control::Control::amend).
    pub(crate) async fn amend_request(
        &self,
        who: &Principal,
        request: v1::UpdateTaskRequest,
        by_panda: bool,
    ) -> Result<v1::ActReply, Fault> {
        let task = self.task(request.task_id).await?;
        let (actor, verb) = (who.name_or(&request.actor).to_owned(), if request.retry { "retry" } else { "change" });
        // Even if the client has no ID, this node may have to repeat its own call to the shard.
        let request_id = if request.request_id == 0 { rand::random() } else { request.request_id };
        // PanDA's retries concern only the jobs that have ended.
        let ends_backoffs = request.retry && !by_panda;
        let mut tally = self.control(who).amend((&task).into(), request, request_id, by_panda).await?;
        if ends_backoffs && task.ended_ms == 0 {
            let selector = v1::Selector::of_tasks([task.task_id]);
            let act = Act { action: Action::Retry(0), selector, actor: actor.as_str().into(), dry_run: false };
            self.end_backoffs(who, &act, &Token::default(), &mut tally).await?;
        }
        if who.is_anyone() || *who.user != *task.owner {
            self.guard.did(&actor, verb, format!("task {}", task.task_id), format!("{} changed", tally.changed));
        }
        Ok(tally.into_reply())
    }

    pub(crate) async fn change_setting(
        &self,
        who: &Principal,
        id: u64,
        setting: TaskSetting,
        actor: &str,
    ) -> Result<(), Fault> {
        let (task, (shard, seq)) = (self.task(id).await?, self.job_shard(id)?);
        self.control(who).check_owner(&(&task).into())?;
        let (actor, outcome) = (check::name("actor", who.name_or(actor))?, setting.to_string());
        let command = Command::Update(Box::new(Update::Set { task: seq, setting }));
        if let Reply::Refused(refusal) = self.router.command(shard, command.to_bytes().into()).await? {
            return Err(refusal.into());
        }
        if who.is_anyone() || *who.user != *task.owner {
            self.guard.did(actor, "change", format!("task {id}"), outcome);
        }
        Ok(())
    }
}
