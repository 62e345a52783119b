//! Reads the body of a task's step, and checks a change of its type.

use super::JobsApi;
use crate::serve::api::check;
use crate::serve::api::sites::meta_at_level;
use crate::serve::status::invalid;
use crate::shards::calls::Batch;
use moso_proto::step::Role;
use moso_proto::{level, pilot, v1};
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
        self.needs_steps().await?;
        let task = self.task(task_id).await?;
        if !who.may_read(&task.owner, &task.group) {
            let text =
                format!("user {} may not read the body of task {task_id}: it belongs to {}", who.user, task.owner);
            return Err(self.guard.forbid(who, "body of a job", text));
        }
        let no_jobs = Batch { task: task_id, role: Some(role(&task, &step)?), jobs: 0..0, slice: None };
        let v1::Inputs { body_type, body, .. } = self.finished(no_jobs).await?;
        Ok(v1::StepBody { body_type, body })
    }

    pub(super) async fn new_body_types(
        &self,
        task: &v1::TaskView,
        changes: &[v1::StepChange],
    ) -> Result<Vec<(Role, Box<str>)>, Fault> {
        let mut body_types = Vec::new();
        for change in changes.iter().filter(|change| !change.body_type.is_empty()) {
            meta_at_level(&self.router, level::BODY_TYPE_CHANGES, "changing a task's body type").await?;
            // PanDA's tasks have their own rules of admission, and a unique key is unique only within a body type.
            let why = if change.body.is_empty() {
                "the request has no new body"
            } else if task.body_type == pilot::BODY_TYPE || change.body_type == pilot::BODY_TYPE {
                "the old or the new type is PanDA's"
            } else if !task.unique_key.is_empty() {
                "it has a unique key"
            } else {
                body_types.push((role(task, &change.step)?, check::name("body_type", &change.body_type)?.into()));
                continue;
            };
            return Err(invalid(format!("cannot change the body type of task {}, because {why}", task.task_id)));
        }
        Ok(body_types)
    }
}
