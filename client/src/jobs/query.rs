//! Reads and changes jobs and tasks.

use crate::client::Client;
use crate::error::Result;
use crate::net::pool::Node;
use crate::net::stubs::jobs;
use moso_proto::v1::BulkRequest;
use moso_proto::v1::bulk_request::Action;
use moso_proto::v1::{
    ActReply, ActRequest, AgainReply, AgainRequest, EndedList, EndedRequest, Explanation, JobList, JobRequest, JobView,
    ListRequest, NotifyReply, NotifyRequest, TaskList, TaskRequest, TaskView,
};
use moso_proto::{JobId, TaskId};
use std::time::Instant;
use tonic::Request;

fn shard_of_job(id: u64) -> Option<u16> {
    JobId(id).shard().map(|shard| shard.0)
}

pub(crate) fn shard_of_task(id: u64) -> Option<u16> {
    TaskId(id).shard().map(|shard| shard.0)
}

impl Client {
    /// A job with its history, without its body.
    ///
    /// # Errors
    /// [`Error::Refused`](crate::Error::Refused) with [`Code::NotFound`](crate::Code::NotFound) if it does not exist.
    pub async fn job(&self, id: u64) -> Result<JobView> {
        self.get_job(JobRequest { job_id: id, body: false }).await
    }

    /// A job with its history and its body.
    ///
    /// # Errors
    /// The same as [`job`](Self::job).
    pub async fn job_with_body(&self, id: u64) -> Result<JobView> {
        self.get_job(JobRequest { job_id: id, body: true }).await
    }

    async fn get_job(&self, request: JobRequest) -> Result<JobView> {
        let shard = shard_of_job(request.job_id);
        self.call(shard, request, |node, call| async move { jobs(&node).get_job(call).await }).await
    }

    /// A task with the number of its jobs in each state.
    ///
    /// # Errors
    /// The same as [`job`](Self::job).
    pub async fn task(&self, id: u64) -> Result<TaskView> {
        let request = TaskRequest { task_id: id };
        self.call(shard_of_task(id), request, |node, call| async move { jobs(&node).get_task(call).await }).await
    }

    /// A page of the jobs that match a selector. Pass the reply's `cursor` to get the next page; it is empty on the
    /// last one.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn list_jobs(&self, request: ListRequest) -> Result<JobList> {
        self.list_selected_jobs(request.into()).await
    }

    /// A page of the tasks that match a selector. Pages work as in [`list_jobs`](Self::list_jobs).
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn list_tasks(&self, request: ListRequest) -> Result<TaskList> {
        self.list_selected_tasks(request.into()).await
    }

    /// Kills, holds, releases, retries or re-prioritises the jobs that match a selector. If `actor` is empty, the
    /// client's author is used.
    ///
    /// # Errors
    /// See [`Error`](crate::Error). Jobs that could not be changed are not an error; the reply counts them.
    pub async fn act(&self, request: ActRequest) -> Result<ActReply> {
        match &request.selector {
            Some(selector) if selector.jobs.is_empty() && selector.tasks.is_empty() => {
                Ok(self.in_bulk(Action::Act(request)).await?.into())
            }
            _ => self.act_in_one_call(request).await,
        }
    }

    async fn in_bulk(&self, action: Action) -> Result<AgainReply> {
        let request = BulkRequest { action: Some(action), ..BulkRequest::default() };
        Ok(Box::pin(self.bulk(request, drop)).await?.result.unwrap_or_default())
    }

    async fn act_in_one_call(&self, mut request: ActRequest) -> Result<ActReply> {
        if request.actor.is_empty() {
            request.actor.clone_from(&self.options().author);
        }
        let changes = !request.dry_run;
        let (mut reply, repeated) =
            self.call_tracked(None, request, |node, call| async move { jobs(&node).act(call).await }).await?;
        reply.interrupted |= changes && repeated;
        Ok(reply)
    }

    /// Runs jobs again that ended without success, those that were closed because of them, and stale ones. With
    /// `finished`, finished jobs run again too. If an answer is lost, the call is repeated, but does nothing twice. If
    /// `actor` is empty, the client's author is used.
    ///
    /// # Errors
    /// The same as [`act`](Self::act).
    pub async fn again(&self, request: AgainRequest) -> Result<AgainReply> {
        match &request.selector {
            Some(selector) if selector.jobs.len() != 1 => {
                self.in_bulk(Action::Again(AgainRequest { asked_ago_ms: 0, ..request })).await
            }
            _ => self.again_in_one_call(request).await,
        }
    }

    async fn again_in_one_call(&self, mut request: AgainRequest) -> Result<AgainReply> {
        if request.actor.is_empty() {
            request.actor.clone_from(&self.options().author);
        }
        let first = Instant::now();
        let attempt = |node: Node, mut call: Request<AgainRequest>| {
            call.get_mut().asked_ago_ms = first.elapsed().as_millis() as u64;
            async move { jobs(&node).again(call).await }
        };
        let changes = !request.dry_run;
        let (mut reply, repeated) = self.call_tracked(None, request, attempt).await?;
        reply.interrupted |= changes && repeated;
        Ok(reply)
    }

    /// Jobs or tasks in the order in which they ended, from any point on. Pass the reply's `cursor` to go on from
    /// there, now or after days.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn list_ended(&self, request: EndedRequest) -> Result<EndedList> {
        self.call(None, request, |node, call| async move { jobs(&node).list_ended(call).await }).await
    }

    /// Has web hooks and mail addresses told when a task ends or is paused. Returns all that are told.
    ///
    /// # Errors
    /// [`Error::Refused`](crate::Error::Refused) with [`Code::Forbidden`](crate::Code::Forbidden) if the cluster sends
    /// nothing to one of them, or if the task is not yours.
    pub async fn notify(&self, request: NotifyRequest) -> Result<NotifyReply> {
        let shard = shard_of_task(request.task_id);
        self.call(shard, request, |node, call| async move { jobs(&node).notify(call).await }).await
    }

    /// Explains why a job is not running: each condition between it and a worker, and whether it is met.
    ///
    /// # Errors
    /// The same as [`job`](Self::job).
    pub async fn explain(&self, id: u64) -> Result<Explanation> {
        let request = JobRequest { job_id: id, body: false };
        self.call(shard_of_job(id), request, |node, call| async move { jobs(&node).explain(call).await }).await
    }
}
