//! Tasks with steps, files and notifications.

use crate::client::Client;
use crate::error::Result;
use crate::jobs::query::shard_of_task;
use crate::net::stubs::tasks;
use crate::net::submission_id::SubmissionId;
use moso_proto::step::Role;
use moso_proto::v1::ranks_client::RanksClient;
use moso_proto::v1::{
    AgainReply, AmendRequest, FindRequest, Inputs, InputsRequest, MaxRunningRequest, StepBody, StepBodyRequest,
    SubmitReply, TaskIds, TaskList, TaskSubmission, TaskView,
};
use moso_proto::v1::{RankRequest, TaskRequest};
use std::time::Instant;
use tonic::Request;

impl Client {
    /// Submits a task with its steps, files and notifications, whole or not at all. Without a submission id, the request
    /// gets one.
    ///
    /// # Errors
    /// As for [`submit`](Self::submit).
    pub async fn submit_task(&self, mut task: TaskSubmission) -> Result<SubmitReply> {
        let needs_id = task.work.get_or_insert_default().submission_id.is_empty();
        if needs_id {
            self.refresh_if_idle().await;
        }
        let id = &SubmissionId::default();
        let submit = |node, mut call: Request<TaskSubmission>| async move {
            if !needs_id {
                return tasks(&node).submit_task(call).await;
            }
            call.get_mut().work.get_or_insert_default().submission_id = id.begin(self.pool());
            tasks(&node).submit_task(call).await.inspect_err(|status| self.submission_failed(id, status))
        };
        self.call(None, task, submit).await
    }

    /// Changes the command or the needs of a task's jobs, and with `retry` runs those again that did not finish.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn amend(&self, mut request: AmendRequest) -> Result<AgainReply> {
        if request.actor.is_empty() {
            request.actor.clone_from(&self.options().author);
        }
        let shard = shard_of_task(request.task_id);
        let (first, earlier_ms) = (Instant::now(), request.asked_ago_ms);
        let request_id: u64 = rand::random();
        let attempt = |node, mut call: Request<AmendRequest>| {
            call.metadata_mut().insert(moso_proto::META_REQUEST_ID, request_id.into());
            call.get_mut().asked_ago_ms = earlier_ms.saturating_add(first.elapsed().as_millis() as u64);
            async move { tasks(&node).amend(call).await }
        };
        let (mut reply, repeated) = self.call_tracked(shard, request, attempt).await?;
        reply.interrupted |= repeated;
        Ok(reply)
    }

    /// What a step of a task runs, even if it has no jobs yet.
    ///
    /// # Errors
    /// [`Code::NotFound`](crate::Code::NotFound) if the task has no such step, or was not submitted with [`submit_task`](Self::submit_task).
    pub async fn step_body(&self, task_id: u64, step: Role) -> Result<StepBody> {
        let get = |node, call| async move { tasks(&node).get_step_body(call).await };
        self.call(shard_of_task(task_id), StepBodyRequest { task_id, step: step.name().into() }, get).await
    }

    /// Changes how many of a task's jobs may run at once; 0 removes the limit. Running jobs continue even if they
    /// exceed the new limit. Returns the changed task.
    ///
    /// # Errors
    /// [`Code::WrongState`](crate::Code::WrongState) if the task has ended.
    pub async fn set_max_running(&self, task_id: u64, max_running: u32) -> Result<TaskView> {
        let request = MaxRunningRequest { task_id, max_running, actor: self.options().author.clone() };
        self.call(shard_of_task(task_id), request, |node, call| async move { tasks(&node).set_max_running(call).await })
            .await
    }

    /// Orders a task among those of its owner that have the same share and priority. Ranks go from -20 to 20, and the highest
    /// starts first. Unlike a priority, a rank does not change the owner's part of a queue.
    ///
    /// # Errors
    /// [`Code::WrongState`](crate::Code::WrongState) if the task has ended.
    pub async fn set_rank(&self, task_id: u64, rank: i32) -> Result<()> {
        let request = RankRequest { task_id, rank, actor: self.options().author.clone() };
        self.call(shard_of_task(task_id), request, |node, call| async move {
            RanksClient::new(node.channel.clone()).set_rank(call).await
        })
        .await
        .map(drop)
    }

    /// The [rank](Self::set_rank) of a task, or 0 if it has ended.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn rank(&self, task_id: u64) -> Result<i32> {
        self.call(shard_of_task(task_id), TaskRequest { task_id }, |node, call| async move {
            RanksClient::new(node.channel.clone()).get_rank(call).await
        })
        .await
        .map(|reply| reply.rank)
    }

    /// The jobs whose outputs a job reads, in the order of their positions: for a job of a merge step, or of a task that
    /// follows another.
    ///
    /// # Errors
    /// [`Code::NotFound`](crate::Code::NotFound) if the job reads no outputs, or the cluster has forgotten the task that wrote them.
    /// [`Code::WrongState`](crate::Code::WrongState) while one of them is being remade.
    pub async fn inputs(&self, job_id: u64) -> Result<Inputs> {
        let page = |skip| {
            let get = |node, call| async move { tasks(&node).get_inputs(call).await };
            self.call(shard_of_task(job_id), InputsRequest { job_id, skip }, get)
        };
        let mut all = page(0).await?;
        while all.jobs.len() < all.total as usize {
            all.jobs.append(&mut page(all.jobs.len() as u32).await?.jobs);
        }
        all.jobs.sort_by_key(|job| job.index);
        Ok(all)
    }

    /// The live tasks that directly wait for one of these tasks or read its outputs, in ascending order.
    ///
    /// # Errors
    /// [`Code::TooLarge`](crate::Code::TooLarge) if over 10,000 tasks are given or found.
    pub async fn downstream_tasks(&self, task_ids: Vec<u64>) -> Result<Vec<u64>> {
        let find = |node, call| async move { tasks(&node).find_downstream(call).await };
        Ok(self.call(None, TaskIds { task_ids }, find).await?.task_ids)
    }

    /// A page of the tasks that were submitted with [`submit_task`](Self::submit_task) or through PanDA's API. Its cost
    /// does not depend on how many tasks the cluster has.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn find_tasks(&self, request: FindRequest) -> Result<TaskList> {
        self.call(None, request, |node, call| async move { tasks(&node).find_tasks(call).await }).await
    }
}
