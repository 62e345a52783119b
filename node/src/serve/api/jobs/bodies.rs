//! Reads the body of a task's step.

use super::JobsApi;
use crate::local_shards::calls::Batch;
use crate::serve::status::invalid;
use moso_proto::step::Role;
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;

fn role(task: &v1::TaskView, step: &str) -> Result<Role, Fault> {
    Role::named(step).ok_or_else(|| invalid(format!("task {} has no step {step:?}", task.task_id)))
}

impl JobsApi {
    pub(in crate::serve) async fn step_body_for(
        &self,
        who: &Principal,
        v1::StepBodyRequest { task_id, step }: v1::StepBodyRequest,
    ) -> Result<v1::StepBody, Fault> {
        let task = self.task(task_id).await?;
        if !who.may_read(&task.owner, &task.group) {
            let text =
                format!("user {} may not read the body of task {task_id}: it belongs to {}", who.user, task.owner);
            return Err(self.guard.forbid(who, "body of a job", text));
        }
        let no_jobs = Batch::new(task_id, Some(role(&task, &step)?), 0..0);
        let v1::Inputs { body_type, mut body, .. } = self.finished(no_jobs).await?;
        who.redact_body(&task.owner, &mut body);
        Ok(v1::StepBody { body_type, body })
    }
}
