//! The service for tasks with steps.

use super::caller::caller;
use super::jobs::{JobsApi, task_files};
use moso_proto::META_REQUEST_ID;
use moso_proto::v1::{self, tasks_server::Tasks};
use moso_queue::leader::admission::TaskExtras;
use moso_queue::records::setting::TaskSetting;
use moso_queue::records::workflow::fingerprint;
use tonic::{Request, Response, Status};

#[moso_async_impl::async_impl]
impl Tasks for JobsApi {
    async fn submit_task(&self, request: Request<v1::TaskSubmission>) -> Result<Response<v1::SubmitReply>, Status> {
        let who = caller(&request)?;
        self.answer(self.submit_workflow(&who, request.into_inner(), TaskExtras::default()).await)
    }

    async fn amend(&self, request: Request<v1::AmendRequest>) -> Result<Response<v1::AgainReply>, Status> {
        let who = caller(&request)?;
        let id = request.metadata().get(META_REQUEST_ID).map(|id| fingerprint(id.as_bytes()));
        self.answer(self.amend_request(&who, request.into_inner(), id, false).await)
    }

    async fn set_max_running(&self, request: Request<v1::MaxRunningRequest>) -> Result<Response<v1::TaskView>, Status> {
        let who = caller(&request)?;
        let v1::MaxRunningRequest { task_id, max_running, actor } = request.into_inner();
        let task = self.change_setting(&who, task_id, TaskSetting::MaxRunning(max_running), &actor).await;
        self.answer(task.map(|task| v1::TaskView { max_running, ..task }))
    }

    async fn get_step_body(&self, request: Request<v1::StepBodyRequest>) -> Result<Response<v1::StepBody>, Status> {
        let who = caller(&request)?;
        self.answer(self.step_body_for(&who, request.into_inner()).await)
    }

    async fn get_inputs(&self, request: Request<v1::InputsRequest>) -> Result<Response<v1::Inputs>, Status> {
        let who = caller(&request)?;
        self.answer(self.inputs_for(&who, request.into_inner()).await)
    }

    async fn await_jobs(&self, request: Request<v1::AwaitRequest>) -> Result<Response<v1::JobEnds>, Status> {
        let who = caller(&request)?;
        self.answer(self.await_for(&who, request.into_inner()).await)
    }

    async fn find_downstream(&self, request: Request<v1::TaskIds>) -> Result<Response<v1::TaskIds>, Status> {
        caller(&request)?;
        self.answer(self.downstream_of(request.into_inner().task_ids).await)
    }

    async fn find_tasks(&self, request: Request<v1::FindRequest>) -> Result<Response<v1::TaskList>, Status> {
        let (who, mut request) = (caller(&request)?, request.into_inner());
        if request.owner.is_empty() && !request.key.is_empty() {
            request.owner = who.user.to_string();
        }
        if request.command_digest != 0 && !who.may_read(&request.owner, "") {
            // The answer would confirm a guess at the command.
            let text = format!("user {} may not compare the commands of {}", who.user, request.owner);
            return self.answer(Err(moso_queue::Fault::new(moso_proto::Code::Forbidden, text)));
        }
        self.answer(self.find(request).await.map(|list| task_files::list_for(&who, list)))
    }
}
