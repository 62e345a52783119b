//! Changes tasks, and reads what their jobs run.

use crate::client::Client;
use crate::error::Result;
use crate::jobs::query::shard_of_task;
use crate::net::stubs::tasks;
use moso_proto::step::Role;
use moso_proto::v1::{ActReply, Inputs, InputsRequest, StepBody, StepBodyRequest, TaskView, UpdateTaskRequest};
use std::time::Instant;
use tonic::Request;

impl Client {
    /// Changes a task's command, needs, rank or limit on running jobs, and with `retry` runs the jobs again that did not
    /// finish. If an answer is lost, the call is repeated, but does nothing twice.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn update_task(&self, mut request: UpdateTaskRequest) -> Result<ActReply> {
        if request.actor.is_empty() {
            request.actor.clone_from(&self.options().author);
        }
        if request.request_id == 0 {
            request.request_id = rand::random();
        }
        let shard = shard_of_task(request.task_id);
        let (first, earlier_ms) = (Instant::now(), request.asked_ago_ms);
        let attempt = |node, mut call: Request<UpdateTaskRequest>| {
            call.get_mut().asked_ago_ms = earlier_ms.saturating_add(first.elapsed().as_millis() as u64);
            async move { tasks(&node).update_task(call).await }
        };
        let (mut reply, repeated) = self.call_tracked(shard, request, attempt).await?;
        reply.interrupted |= repeated;
        Ok(reply)
    }

    /// What a step of a task runs, even if it has no jobs yet.
    ///
    /// # Errors
    /// [`Code::NotFound`](crate::Code::NotFound) if the task has no such step, or is a plain task.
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
        self.update_task(UpdateTaskRequest { task_id, max_running: Some(max_running), ..Default::default() }).await?;
        self.task(task_id).await
    }

    /// Orders a task among those of its owner that have the same share and priority. Ranks go from -20 to 20, and the highest
    /// starts first. Unlike a priority, a rank does not change the owner's part of a queue.
    ///
    /// # Errors
    /// [`Code::WrongState`](crate::Code::WrongState) if the task has ended.
    pub async fn set_rank(&self, task_id: u64, rank: i32) -> Result<()> {
        self.update_task(UpdateTaskRequest { task_id, rank: Some(rank), ..Default::default() }).await.map(drop)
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
}
