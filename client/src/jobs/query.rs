//! Reads jobs and tasks.

use crate::client::Client;
use crate::error::Result;
use crate::net::stubs::jobs;
use moso_proto::v1::{
    EndedList, EndedRequest, Explanation, FailureGroups, JobRequest, JobView, NotifyReply, NotifyRequest, Selector,
    TaskRequest, TaskView,
};
use moso_proto::{JobId, TaskId};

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

    /// Groups the selected failed jobs by their error.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn group_failures(&self, selector: Selector) -> Result<FailureGroups> {
        self.call(None, selector, |node, call| async move { jobs(&node).group_failures(call).await }).await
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
