//! The gRPC service for jobs. It identifies the caller, and converts faults to statuses.

use super::{JobsApi, submissions};
use crate::cluster::dispatch::Dispatcher;
use crate::cluster::explain::explain;
use crate::cluster::messages;
use crate::serve::api::caller::caller;
use crate::serve::status::status;
use moso_base::limits::SLOW_MAX;
use moso_proto::v1::{self, jobs_server::Jobs};
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// How often to check a watched task for changes.
const WATCH: Duration = Duration::from_millis(100);

#[moso_async_impl::async_impl]
impl Jobs for JobsApi {
    async fn submit(&self, request: Request<v1::SubmitRequest>) -> Result<Response<v1::SubmitReply>, Status> {
        let who = caller(&request)?;
        self.answer(self.submit_request(&who, request.into_inner(), v1::Plan::default()).await)
    }

    async fn submit_plan(&self, request: Request<v1::PlanRequest>) -> Result<Response<v1::SubmitReply>, Status> {
        let who = caller(&request)?;
        let v1::PlanRequest { request, plan } = request.into_inner();
        self.answer(self.submit_request(&who, request.unwrap_or_default(), plan.unwrap_or_default()).await)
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
        self.job_page(request.map(Into::into)).await
    }

    async fn get_task(&self, request: Request<v1::TaskRequest>) -> Result<Response<v1::TaskView>, Status> {
        let who = caller(&request)?;
        self.answer(self.task_for(&who, request.into_inner().task_id).await)
    }

    async fn list_tasks(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::TaskList>, Status> {
        self.task_page(request.map(Into::into)).await
    }

    type WatchTaskStream = Pin<Box<dyn Stream<Item = Result<v1::TaskView, Status>> + Send>>;

    async fn watch_task(&self, request: Request<v1::TaskRequest>) -> Result<Response<Self::WatchTaskStream>, Status> {
        let (who, id) = (caller(&request)?, request.into_inner().task_id);
        let watch = self.watches.clone().try_acquire_owned();
        let watch = watch.map_err(|_| status(self.full("watched tasks"), &self.meta()))?;
        let first = self.task_for(&who, id).await.map_err(|fault| status(fault, &self.meta()))?;
        let (send, views) = mpsc::channel(4);
        let api = self.clone();
        tokio::spawn(async move {
            let _watch = watch;
            let mut last = first;
            // Clients that do not read are disconnected.
            let mut sent = send.send_timeout(Ok(last.clone()), SLOW_MAX).await;
            while sent.is_ok() && last.ended_ms == 0 {
                tokio::time::sleep(WATCH).await;
                match api.task_for(&who, id).await {
                    Ok(view) if view == last => {
                        if send.is_closed() {
                            return;
                        }
                    }
                    Ok(view) => {
                        last = view;
                        sent = send.send_timeout(Ok(last.clone()), SLOW_MAX).await;
                    }
                    Err(fault) => {
                        let _ = send.send_timeout(Err(status(fault, &api.meta())), SLOW_MAX).await;
                        return;
                    }
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(views))))
    }

    async fn explain(&self, request: Request<v1::JobRequest>) -> Result<Response<v1::Explanation>, Status> {
        let id = request.into_inner().job_id;
        let explained = async { Ok(explain(&self.job(id, false).await?, &Dispatcher::new(self.router.clone())).await) };
        self.answer(explained.await)
    }

    async fn act(&self, request: Request<v1::ActRequest>) -> Result<Response<v1::ActReply>, Status> {
        let who = caller(&request)?;
        self.answer(self.act_request(&who, request.into_inner()).await)
    }

    async fn count_jobs(&self, request: Request<v1::CountRequest>) -> Result<Response<v1::CountReply>, Status> {
        self.answer(self.count(request.into_inner()).await)
    }

    async fn notify(&self, request: Request<v1::NotifyRequest>) -> Result<Response<v1::NotifyReply>, Status> {
        let who = caller(&request)?;
        self.answer(messages::notify(&self.router, &who, request.into_inner()).await)
    }

    async fn list_ended(&self, request: Request<v1::EndedRequest>) -> Result<Response<v1::EndedList>, Status> {
        let who = caller(&request)?;
        self.answer(self.ended(&who, request.into_inner()).await)
    }

    async fn again(&self, request: Request<v1::AgainRequest>) -> Result<Response<v1::AgainReply>, Status> {
        let who = caller(&request)?;
        self.answer(self.rerun_request(&who, request.into_inner()).await)
    }
}
