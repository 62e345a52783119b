//! The gRPC service that lists, counts and changes any number of jobs.

use super::JobsApi;
use crate::serve::api::caller::caller;
use moso_proto::v1::{self, selections_server::Selections};
use moso_queue::leader::rights::Principal;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

#[moso_async_impl::async_impl]
impl Selections for JobsApi {
    async fn list_selected_jobs(&self, request: Request<v1::SelectionPage>) -> Result<Response<v1::JobList>, Status> {
        self.job_page(request).await
    }

    async fn list_selected_tasks(&self, request: Request<v1::SelectionPage>) -> Result<Response<v1::TaskList>, Status> {
        self.task_page(request).await
    }

    async fn group_failures(&self, request: Request<v1::Selection>) -> Result<Response<v1::FailureGroups>, Status> {
        let who = caller(&request)?;
        self.answer(self.failures(&who, request.into_inner()).await)
    }

    type RunBulkStream = ReceiverStream<Result<v1::BulkProgress, Status>>;

    async fn run_bulk(&self, request: Request<v1::BulkRequest>) -> Result<Response<Self::RunBulkStream>, Status> {
        let who = caller(&request)?;
        self.answer(self.bulk(Principal::clone(&who), request.into_inner()).await)
    }
}
