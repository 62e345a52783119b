//! What the API does while the cluster has older nodes.

use super::{JobsApi, PAGE_MAX};
use crate::shards::calls::{AmendTask, Amendment, Force, RerunCall};
use moso_proto::step::Role;
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::leader::control::Tally;
use moso_queue::leader::control::retry::{Retry, Selection};
use moso_queue::leader::rights::Principal;
use moso_queue::leader::select::targets::BACKOFF_REASONS;
use moso_queue::records::command::Amend;

impl JobsApi {
    /// Nodes below feature level 10 have no index of unsuccessful jobs, and retry one task at a time.
    pub(super) async fn retry_listed(&self, who: &Principal, retry: &Retry, tally: &mut Tally) -> Result<(), Fault> {
        let selector = v1::Selector { states: Vec::new(), ..retry.act.selection.selector.clone().unwrap_or_default() };
        let mut next = Some(String::new());
        while let Some(cursor) = next {
            let request = v1::ListRequest { selector: Some(selector.clone()), limit: PAGE_MAX, cursor };
            let (tasks, cursor) = self.list::<v1::TaskView>(request).await?;
            for task in &tasks {
                self.control(who).retry(retry, &Selection::Task(task.into()), tally).await?;
            }
            next = Some(cursor).filter(|cursor| !cursor.is_empty());
        }
        Ok(())
    }

    /// Nodes below feature level 10 report why a job waits only as text.
    pub(super) async fn list_backing_off(&self, selector: v1::Selector) -> Result<Vec<u64>, Fault> {
        let (mut jobs, mut next) = (Vec::new(), Some(String::new()));
        while let Some(cursor) = next {
            let request = v1::ListRequest { selector: Some(selector.clone()), limit: PAGE_MAX, cursor };
            let (page, cursor) = self.list::<v1::JobView>(request).await?;
            let waits = |job: &v1::JobView| BACKOFF_REASONS.iter().any(|reason| reason.text() == job.reason);
            jobs.extend(page.into_iter().filter(waits).map(|job| job.job_id));
            next = Some(cursor).filter(|cursor| !cursor.is_empty());
        }
        Ok(jobs)
    }

    /// Resumes downstream tasks below feature level 9, where shards do not record that this is due.
    ///
    /// Harmless if the task had not ended. A failure is only logged, because the task's new jobs are accepted.
    pub(super) async fn resume_unrecorded(&self, task: u64) {
        if let Err(fault) = self.resume_chains(task).await {
            tracing::warn!(task, reason = fault.message, "cannot resume the downstream tasks; retry them manually");
        }
    }

    /// Resumes each parent before its followers, which would otherwise end again at once.
    async fn resume_chains(&self, first: u64) -> Result<(), Fault> {
        let mut parents = vec![first];
        while let Some(parent) = parents.pop() {
            for (_, id) in self.router.followers(vec![parent]).await? {
                match self.resume(id).await {
                    Ok(resumed) => parents.extend(resumed.then_some(id)),
                    Err(fault) => {
                        tracing::warn!(
                            task = id,
                            reason = fault.message,
                            "cannot resume a downstream task; retry it manually"
                        )
                    }
                }
            }
        }
        Ok(())
    }

    /// `false`: the follower has failed, was stopped, or has closed its outputs.
    async fn resume(&self, id: u64) -> Result<bool, Fault> {
        let (follower, (shard, task)) = (self.task(id).await?, self.job_shard(id)?);
        let is_closed = follower.steps.iter().any(|step| step.step == Role::Close.name() && step.jobs > 0);
        let goes_on = follower.stopped_by.is_empty() && (follower.ended_ms == 0 || follower.succeeded);
        if !goes_on || is_closed || self.meta().is_banned(&follower.owner, &follower.group) {
            return Ok(false);
        }
        let call = RerunCall { task, actor: "moso".into(), ..RerunCall::default() };
        let amendment = Amendment { amend: Amend { follows_on: true, ..Amend::default() }, force: Force::Always };
        self.router.write(shard, &AmendTask { rerun: call, amendment }).await.map(|_| true)
    }
}
