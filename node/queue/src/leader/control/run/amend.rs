//! Changes a task, and optionally retries it with the change.

use super::{Control, Retained};
use crate::Fault;
use crate::leader::admission::authorship;
use crate::leader::admission::check::invalid;
use crate::leader::control::retry::Selection;
use crate::leader::control::summary::shard_of;
use crate::leader::control::{Host, Skipped, Tally, TaskSummary, amend};
use crate::leader::retry::{Amendment, Force, RetryCall, StepPriorities};
use crate::leader::rights::start::Way;
use crate::records::command::StepChange;
use crate::records::workflow::FILES_MAX;
use moso_proto::step::Role;
use moso_proto::{Code, v1};

impl<H: Host> Control<'_, H> {
    /// `request_id` is random, and the same for all repeats of a request.
    ///
    /// `by_panda`: PanDA's API has checked the new parameters, and has derived the bodies and files from them.
    pub async fn amend(
        &self,
        mut task: TaskSummary,
        request: v1::UpdateTaskRequest,
        request_id: u64,
        by_panda: bool,
    ) -> Result<Tally, Fault> {
        self.check_owner(&task)?;
        if !by_panda {
            let bodies = request.steps.iter().map(|step| &step.body[..]);
            authorship::check(self.who, (task.id, &task.ownership.owner), bodies, &request.files)
                .map_err(|rejection| self.rejected(rejection))?;
        }
        let (call, mut amend) = amend::plan_amend(&task, &request, self.facts(&self.host.meta()))?;
        let changed = amend::changed_jobs(&task, &request.changed_jobs)?;
        // PanDA's API rewrites all bodies with every change, and its outputs cannot be replaced.
        amend.revision = amend::revision(&request, request_id).filter(|_| !by_panda);
        let way = if request.retry { Way::Retry } else { Way::Change };
        amend.steps = self.step_changes(&mut task, request.steps, way).await?;
        amend.files = self.new_files(&task, request.files, by_panda).await?;
        amend.build_request = amend.steps.iter().any(|change| change.again).then_some(request_id);
        let mut tally = Tally::default();
        if !amend.outdated.is_empty() {
            self.check_all_can_retry(task.id, &call).await?;
        }
        changed.iter().for_each(|range| amend.outdated.insert(range));
        let may_remake = amend.revision.is_some() && task.is_workflow;
        let mut resumes = false;
        if request.retry {
            resumes = self.retry_with(&Selection::Task(task.clone()), &call, Some(&amend), &mut tally).await?;
            tally.check()?;
        } else {
            self.send_retry(shard_of(task.id), call, Some(Amendment { amend, force: Force::IfLive }), &mut tally)
                .await?;
            tally.changed = task.live_jobs();
        }
        if may_remake {
            resumes |= self.remake(&task, &mut tally).await;
        }
        if resumes {
            self.host.resume_downstream(task.id).await;
        }
        Ok(tally)
    }

    /// Reruns stale jobs at once, so that the reply names them, and returns whether there were any. The shard's leader
    /// makes up for a failure.
    async fn remake(&self, task: &TaskSummary, tally: &mut Tally) -> bool {
        let before = tally.changed;
        for step in [Role::Work, Role::Merge].into_iter().filter_map(|role| task.step(role)) {
            let _ = self.send_retry(shard_of(task.id), RetryCall::remake(step.seq), None, tally).await;
        }
        tally.changed > before
    }

    /// Otherwise the task would have the new command or table, and the results of the old one.
    async fn check_all_can_retry(&self, task: u64, call: &RetryCall) -> Result<(), Fault> {
        let mut trial = Tally::default();
        self.send_retry(shard_of(task), RetryCall { dry_run: true, ..call.clone() }, None, &mut trial).await?;
        let Some(reason) = trial.skipped.keys().map(Skipped::text).min() else { return Ok(()) };
        Err(Fault::new(
            Code::WrongState,
            format!("task {task} was not changed, because a job cannot run again: {reason}"),
        ))
    }

    /// Makes the checks of a submission, and gives `task` the ownership that its work has afterwards.
    pub async fn step_changes(
        &self,
        task: &mut TaskSummary,
        mut requested: Vec<v1::StepChange>,
        way: Way,
    ) -> Result<Vec<StepChange>, Fault> {
        let old_group = task.ownership.group.clone();
        amend::update_ownership(task, &mut requested, way, self.facts(&self.host.meta()))
            .map_err(|rejection| self.rejected(rejection))?;
        let mut changes = Vec::new();
        for change in &requested {
            changes.push(self.step_change(task, change, way).await?);
        }
        if task.ownership.group != old_group {
            self.host.charge_group(&task.ownership.group, task.live_jobs())?;
        }
        Ok(changes)
    }

    async fn step_change(&self, task: &TaskSummary, requested: &v1::StepChange, way: Way) -> Result<StepChange, Fault> {
        let mut change = amend::step_change(task, requested, &self.host.meta())?;
        let meta = self.host.meta_with(&requested.queue, &requested.share).await?;
        (change.queue, change.share) =
            amend::authorize(task, requested, way, self.facts(&meta)).map_err(|rejection| self.rejected(rejection))?;
        // A step, and each of its live jobs, may have another share or priority than the task.
        if let Some(step) = task.step(change.role()).filter(|_| amend::replaces_work(requested) && !self.who.operator) {
            let StepPriorities { own, jobs } = self.host.priorities(shard_of(task.id), step.seq).await?;
            // Only a priority that is new to the step replaces those of its jobs.
            let retained =
                Retained { priority: change.priority.is_none_or(|new| new == own), share: change.share.is_none() };
            self.check_retained(task.ownership.start(way), &jobs, retained)?;
        }
        Ok(change)
    }

    /// Checks the files that replace those of a task. Returns `None` if they stay.
    pub async fn new_files(
        &self,
        task: &TaskSummary,
        files: Vec<String>,
        of_any_user: bool,
    ) -> Result<Option<Vec<Box<str>>>, Fault> {
        if files.is_empty() {
            return Ok(None);
        }
        if !task.is_workflow {
            return Err(invalid(format!("task {} has no steps: use KeepFile to attach files to it", task.id)));
        }
        let (retained, new): (Vec<String>, _) = files.into_iter().partition(|name| task.files.contains(name));
        let owner = (!of_any_user && !self.who.operator && !self.who.is_anyone()).then_some(&*self.who.user);
        let mut files = self.host.keep_files(new, shard_of(task.id), owner).await?;
        files.extend(retained.into_iter().map(Into::into));
        files.sort_unstable();
        files.dedup();
        if files.len() > FILES_MAX {
            return Err(Fault::new(Code::TooLarge, format!("a task can have at most {FILES_MAX} files")));
        }
        Ok(Some(files))
    }
}
