//! Lets the followers of a task read on when it runs again after its end. The task's shard does not know them, so only
//! those of the same owner are found.

use super::JobsApi;
use super::rerun::Done;
use crate::shards::query::{Amendment, Force, RerunCall};
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::command::Amend;
use moso_queue::limits::CLOCK_AHEAD_MAX_MS;
use moso_queue::rights::Principal;

impl JobsApi {
    /// `before`: the task as it was before it got jobs again. A failure is only logged, because these jobs are accepted.
    pub(super) async fn resume_followers(&self, who: &Principal, before: &v1::TaskView) {
        if before.ended_ms > 0
            && !before.steps.is_empty()
            && let Err(fault) = self.resume_chains(who, before).await
        {
            tracing::warn!(task = before.task_id, reason = fault.message, "the task's followers need a retry by hand");
        }
    }

    /// Resumes each parent before its followers, which would otherwise end again at once.
    async fn resume_chains(&self, who: &Principal, first: &v1::TaskView) -> Result<(), Fault> {
        let (followers, mut parents) = (self.followers_since(who, first).await?, vec![first.task_id]);
        while let Some(parent) = parents.pop() {
            for follower in followers.iter().filter(|follower| follower.parent == parent) {
                let (shard, task) = self.job_shard(follower.task_id)?;
                let call = RerunCall { task, actor: "moso".into(), ..RerunCall::default() };
                let amendment = Amendment { amend: Amend::default(), force: Force::Always };
                self.rerun_step(shard, call, Some(amendment), &mut Done::default()).await?;
                parents.push(follower.task_id);
            }
        }
        Ok(())
    }

    /// The owner's followers of any task that are live, or have succeeded since this one ended.
    async fn followers_since(&self, who: &Principal, task: &v1::TaskView) -> Result<Vec<v1::TaskView>, Fault> {
        let is_wanted = |other: &v1::TaskView| {
            let goes_on = other.parent > 0 && other.stopped_by.is_empty() && (other.ended_ms == 0 || other.succeeded);
            goes_on && other.task_id != task.task_id && (who.is_anyone() || who.may_steer(&other.owner, &other.group))
        };
        let (owner, since_ms) = (task.owner.clone(), task.ended_ms.saturating_sub(CLOCK_AHEAD_MAX_MS));
        let (mut request, mut found) =
            (v1::FindRequest { owner, since_ms, limit: 1_000, ..Default::default() }, Vec::new());
        loop {
            let v1::TaskList { tasks, cursor } = self.find(request.clone()).await?;
            found.extend(tasks.into_iter().filter(is_wanted));
            if cursor.is_empty() {
                return Ok(found);
            }
            request.cursor = cursor;
        }
    }
}
