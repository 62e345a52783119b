//! The gRPC service for jobs that have not started.

use super::JobsApi;
use crate::serve::api::caller::caller;
use crate::serve::status::invalid;
use crate::shards::calls::FindByKey;
use moso_proto::id::shard_of_unique_key;
use moso_proto::v1::{self, waiting_jobs_server::WaitingJobs};
use moso_queue::Fault;
use moso_queue::leader::admission::check;
use moso_queue::leader::control::act::Act;
use moso_queue::leader::rights::Principal;
use moso_queue::records::command::{Action, unless_waiting};
use moso_queue::records::origin::UniqueKey;
use tonic::{Request, Response, Status};

#[moso_async_impl::async_impl]
impl WaitingJobs for JobsApi {
    async fn submit_unless_waiting(
        &self,
        request: Request<v1::SubmitRequest>,
    ) -> Result<Response<v1::SubmitReply>, Status> {
        let who = caller(&request)?;
        self.answer(self.submit_with_key(&who, request.into_inner()).await)
    }

    async fn find_by_key(&self, request: Request<v1::KeyRequest>) -> Result<Response<v1::SubmitReply>, Status> {
        let who = caller(&request)?;
        self.answer(self.holder_of_key(&who, request.into_inner()).await)
    }

    async fn reschedule(&self, request: Request<v1::RescheduleRequest>) -> Result<Response<v1::ActReply>, Status> {
        let who = caller(&request)?;
        self.answer(self.set_start(&who, request.into_inner()).await)
    }
}

impl JobsApi {
    async fn submit_with_key(&self, who: &Principal, request: v1::SubmitRequest) -> Result<v1::SubmitReply, Fault> {
        if request.task.as_ref().is_none_or(|task| task.unique_key.is_empty()) {
            return Err(invalid("this kind of submission needs a unique_key"));
        }
        self.submit_as(who, request, v1::Plan::default(), unless_waiting).await
    }

    async fn holder_of_key(&self, who: &Principal, request: v1::KeyRequest) -> Result<v1::SubmitReply, Fault> {
        let key = UniqueKey {
            key: check::name("key", &request.key)?.into(),
            owner: check::name("owner", if request.owner.is_empty() { &who.user } else { &request.owner })?.into(),
            queue: check::name("queue", &request.queue)?.into(),
            body_type: check::name("kind", &request.kind)?.into(),
        };
        if !who.may_read(&key.owner, "") {
            return Err(self.guard.forbid(
                who,
                "jobs of others",
                format!("user {} may not look up the keys of {}", who.user, key.owner),
            ));
        }
        let shard = shard_of_unique_key(&key.queue, &key.key, self.router.node_state.shards.founding());
        let reply = |(task, jobs)| v1::SubmitReply {
            task_id: shard.id(task),
            first_job_id: shard.id(task + 1),
            jobs,
            ..Default::default()
        };
        Ok(self.router.query(shard.0, &FindByKey { key }).await?.map(reply).unwrap_or_default())
    }

    async fn set_start(&self, who: &Principal, request: v1::RescheduleRequest) -> Result<v1::ActReply, Fault> {
        let selection = v1::Selector { jobs: vec![request.job_id], ..v1::Selector::default() }.into();
        let actor = check::name("actor", who.name_or(&request.actor))?.into();
        self.act_at_once(who, &Act { action: Action::Reschedule(request.start_ms), selection, actor, dry_run: false })
            .await
    }
}
