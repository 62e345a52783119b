//! The gRPC service for jobs. It identifies the caller, and converts faults to statuses.

use super::{JobsApi, submissions};
use crate::coordination::dispatch::Dispatcher;
use crate::coordination::explain::explain;
use crate::coordination::messages;
use crate::serve::api::caller::caller;
use moso_proto::v1::{self, jobs_server::Jobs};
use moso_queue::leader::rights::Principal;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

#[moso_async_impl::async_impl]
impl Jobs for JobsApi {
    async fn submit(&self, request: Request<v1::SubmitRequest>) -> Result<Response<v1::SubmitReply>, Status> {
        let who = caller(&request)?;
        let mut reply = self.answer(self.submit_request(&who, request.into_inner()).await)?;
        reply.metadata_mut().insert(moso_proto::META_HOMES_EPOCH, self.meta().homes().epoch.into());
        Ok(reply)
    }

    async fn extend(&self, request: Request<v1::ExtendRequest>) -> Result<Response<v1::SubmitReply>, Status> {
        let who = caller(&request)?;
        self.answer(self.extend_request(&who, request.into_inner(), None).await)
    }

    type SubmitStreamStream = ReceiverStream<Result<v1::SubmitAnswers, Status>>;

    async fn submit_stream(
        &self,
        request: Request<Streaming<v1::SubmitFrame>>,
    ) -> Result<Response<Self::SubmitStreamStream>, Status> {
        let who = caller(&request)?;
        let (send, answers) = mpsc::channel(submissions::SEND_QUEUE);
        tokio::spawn(submissions::serve(self.clone(), who, request.into_inner(), send, self.stopping.clone()));
        Ok(Response::new(ReceiverStream::new(answers)))
    }

    async fn get_job(&self, request: Request<v1::JobRequest>) -> Result<Response<v1::JobView>, Status> {
        let who = caller(&request)?;
        let request = request.into_inner();
        let job = async { self.with_version(self.job_for(&who, request.job_id, request.body).await?).await };
        self.answer(job.await)
    }

    async fn list_jobs(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::JobList>, Status> {
        self.job_page(request).await
    }

    async fn get_task(&self, request: Request<v1::TaskRequest>) -> Result<Response<v1::TaskView>, Status> {
        let who = caller(&request)?;
        self.answer(self.task_for(&who, request.into_inner().task_id).await)
    }

    async fn list_tasks(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::TaskList>, Status> {
        self.task_page(request).await
    }

    async fn list_attempts(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::JobList>, Status> {
        self.attempt_page(request).await
    }

    async fn explain(&self, request: Request<v1::JobRequest>) -> Result<Response<v1::Explanation>, Status> {
        let id = request.into_inner().job_id;
        let explained = async { Ok(explain(&self.job(id, false).await?, &Dispatcher::new(self.router.clone())).await) };
        self.answer(explained.await)
    }

    type ActOnJobsStream = ReceiverStream<Result<v1::ActProgress, Status>>;

    async fn act_on_jobs(&self, request: Request<v1::ActRequest>) -> Result<Response<Self::ActOnJobsStream>, Status> {
        let who = caller(&request)?;
        self.answer(self.bulk(Principal::clone(&who), request.into_inner()).await)
    }

    async fn group_failures(&self, request: Request<v1::Selector>) -> Result<Response<v1::FailureGroups>, Status> {
        let who = caller(&request)?;
        self.answer(self.failures(&who, request.into_inner()).await)
    }

    async fn count_jobs(&self, request: Request<v1::CountRequest>) -> Result<Response<v1::CountReply>, Status> {
        let who = caller(&request)?;
        self.answer(self.count(&who, request.into_inner()).await)
    }

    async fn notify(&self, request: Request<v1::NotifyRequest>) -> Result<Response<v1::NotifyReply>, Status> {
        let who = caller(&request)?;
        self.answer(messages::notify(&self.router, &who, request.into_inner()).await)
    }

    async fn list_ended(&self, request: Request<v1::EndedRequest>) -> Result<Response<v1::EndedList>, Status> {
        let who = caller(&request)?;
        self.answer(self.ended(&who, request.into_inner()).await)
    }
}
