//! The service that changes tasks, and reads what their jobs run and produce.

use super::caller::caller;
use super::jobs::JobsApi;
use moso_proto::v1::{self, tasks_server::Tasks};
use tonic::{Request, Response, Status};

#[moso_async_impl::async_impl]
impl Tasks for JobsApi {
    async fn update_task(&self, request: Request<v1::UpdateTaskRequest>) -> Result<Response<v1::ActReply>, Status> {
        let who = caller(&request)?;
        self.answer(self.update_request(&who, request.into_inner()).await)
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
}
