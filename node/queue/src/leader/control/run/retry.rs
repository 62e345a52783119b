//! Reruns the ended jobs of a task, step by step.

use super::{Control, Retained};
use crate::Fault;
use crate::leader::control::retry::has_job_limits;
use crate::leader::control::retry::{Decision, Retry, Selection, StepRetry, plan_merge, plan_retry};
use crate::leader::control::summary::shard_of;
use crate::leader::control::{Host, Ownership, Tally, TaskSummary};
use crate::leader::retry::{Amendment, Priorities, RetryCall};
use crate::leader::rights::start::Way;
use crate::records::command::Amend;
use moso_proto::{Code, ShardId};

impl<H: Host> Control<'_, H> {
    /// Retries the ended jobs in one of a request's selections.
    ///
    /// # Errors
    /// Only those that must end the whole request. If just this task is denied, `tally` says so.
    pub async fn retry(&self, retry: &Retry, selection: &Selection, tally: &mut Tally) -> Result<(), Fault> {
        if self.retry_with(selection, &retry.call, retry.continuation(selection).as_ref(), tally).await? {
            self.host.resume_downstream(selection.task_id()).await;
        }
        Ok(())
    }

    /// Returns whether the downstream tasks must be resumed.
    pub(super) async fn retry_with(
        &self,
        selection: &Selection,
        call: &RetryCall,
        amend: Option<&Amend>,
        tally: &mut Tally,
    ) -> Result<bool, Fault> {
        let (id, ownership) = (selection.task_id(), selection.ownership());
        if call.only.has_conditions() && !self.selects_any(selection, call).await? {
            return Ok(false);
        }
        let plan = match plan_retry(selection, call, amend, self.who)? {
            Decision::Nothing => return Ok(false),
            Decision::Forbidden { jobs } => {
                tally.forbid(jobs, id);
                return Ok(false);
            }
            Decision::Run(plan) => *plan,
        };
        let shard = shard_of(id);
        if let Some(fault) = denial(self.admit(shard, ownership, &plan.steps, call.dry_run).await)? {
            tally.deny(fault, plan.steps.iter().map(|step| step.jobs).sum::<u64>().max(1), id);
            return Ok(false);
        }
        if !call.dry_run {
            self.host.check_capacity(shard)?;
        }
        let task = match selection {
            Selection::Task(task) => Some(task.clone()),
            Selection::Jobs { .. } => self.host.summary(id).await.ok(),
        };
        if task.as_ref().is_some_and(|task| task.is_workflow && task.has_ended)
            && let Some(fault) = denial(self.host.check_output_names(id).await)?
        {
            tally.deny(fault, plan.steps.iter().map(|step| step.jobs).sum::<u64>().max(1), id);
            return Ok(false);
        }
        let before = tally.changed;
        for step in plan.steps {
            match self.send_retry(shard, step.call, step.amendment, tally).await {
                // Another task has taken its unique key.
                Err(fault) if fault.code == Code::Conflict && task.as_ref().is_some_and(|task| task.has_unique_key) => {
                    tally.deny(fault, step.jobs, id);
                    return Ok(false);
                }
                result => result?,
            };
        }
        let workflow = task.filter(|task| task.is_workflow && !call.dry_run);
        if let Some(workflow) = workflow.as_ref().filter(|_| plan.may_remake) {
            self.retry_merge(workflow, call, amend, tally).await?;
        }
        if let Some(fallback) = plan.fallback.filter(|_| tally.changed == before) {
            self.send_retry(shard, fallback.call, fallback.amendment, tally).await?;
            tally.changed += fallback.jobs;
        }
        if *ownership.owner != *self.who.user {
            tally.foreign += tally.changed - before;
        }
        Ok(workflow.is_some() && (plan.continues || tally.changed > before))
    }

    /// A task without matching jobs must not be reported as forbidden or denied.
    async fn selects_any(&self, selection: &Selection, call: &RetryCall) -> Result<bool, Fault> {
        let (Selection::Task(task), mut trial) = (selection, Tally::default()) else { return Ok(true) };
        for step in task.steps.iter().filter(|step| step.jobs_in(&call.states) > 0 || step.has_stale_jobs) {
            self.send_retry(
                shard_of(task.id),
                RetryCall { task: step.seq, dry_run: true, ..call.clone() },
                None,
                &mut trial,
            )
            .await?;
        }
        Ok(trial.matched > 0)
    }

    /// Stale merge jobs wait for the work. If this fails, they stay marked, so the task cannot succeed before another
    /// retry has picked them up.
    async fn retry_merge(
        &self,
        task: &TaskSummary,
        call: &RetryCall,
        amend: Option<&Amend>,
        tally: &mut Tally,
    ) -> Result<(), Fault> {
        let (Some(merge), shard) = (plan_merge(task, call, amend), shard_of(task.id)) else { return Ok(()) };
        if let Some(fault) = denial(self.admit(shard, &task.ownership, std::slice::from_ref(&merge), false).await)? {
            tally.deny(fault, 1, shard.id(merge.call.task + 1));
            return Ok(());
        }
        self.send_retry(shard, merge.call, merge.amendment, tally).await.map(drop)
    }

    /// Makes the checks of a submission. Otherwise a retry would be a way around every limit.
    async fn admit(
        &self,
        shard: ShardId,
        ownership: &Ownership,
        steps: &[StepRetry],
        dry_run: bool,
    ) -> Result<(), Fault> {
        let start = ownership.start(Way::Retry);
        self.check_start(start)?;
        let is_charged = !dry_run && has_job_limits(self.who, (&ownership.owner, &ownership.group), &self.host.meta());
        if self.who.operator && !is_charged {
            return Ok(());
        }
        let mut trial = Tally::default();
        for step in steps {
            let jobs =
                self.send_retry(shard, RetryCall { dry_run: true, ..step.call.clone() }, None, &mut trial).await?;
            self.check_retained(start, &jobs, retained(step))?;
        }
        if is_charged {
            self.host.charge(self.who, ownership, u32::try_from(trial.changed).unwrap_or(u32::MAX))?;
        }
        Ok(())
    }

    /// Repeats a call until it has covered the whole step. For a dry run, returns the priorities of the jobs.
    pub(super) async fn send_retry(
        &self,
        shard: ShardId,
        mut call: RetryCall,
        amendment: Option<Amendment>,
        tally: &mut Tally,
    ) -> Result<Priorities, Fault> {
        let mut priorities = Priorities::default();
        loop {
            let (reply, interrupted) = self.host.send_retry(shard, call.clone(), amendment.clone()).await?;
            tally.interrupted |= interrupted && !call.dry_run;
            for (&share, &priority) in &reply.priorities.0 {
                priorities.add(share, priority);
            }
            // Jobs that end from now on were rerun by this call, or are unrelated to it.
            call.ended_ms.end = call.ended_ms.end.min(reply.now_ms + 1);
            let next = reply.next;
            tally.add_retry(shard, reply);
            let Some(next) = next else { return Ok(priorities) };
            call.from = next;
        }
    }
}

/// Separates the errors that concern only one task from those that end a request.
fn denial(admitted: Result<(), Fault>) -> Result<Option<Fault>, Fault> {
    match admitted {
        Err(fault) if matches!(fault.code, Code::Forbidden | Code::TooLarge | Code::Conflict) => Ok(Some(fault)),
        other => other.map(|()| None),
    }
}

/// The values that an amendment replaces were checked together with it.
fn retained(step: &StepRetry) -> Retained {
    let changes = step.amendment.iter().flat_map(|amendment| &amendment.amend.steps);
    let mut changes = changes.filter(|change| change.role() == step.role);
    Retained {
        priority: changes.clone().all(|change| change.priority.is_none()),
        share: changes.all(|change| change.share.is_none()),
    }
}
