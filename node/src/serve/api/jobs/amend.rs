//! Changes the command or the needs of a task, and retries it with the change.

use super::JobsApi;
use super::admission::{Kept, live_jobs, start_of};
use super::rerun::{Done, FAILED};
use crate::cluster::router::unknown;
use crate::serve::api::check;
use crate::serve::status::invalid;
use crate::shards::calls::{Amendment, Force, GetPriorities, RerunCall, StepPriorities};
use moso_proto::object::kind;
use moso_proto::step::Role;
use moso_proto::{Code, JobId, JobState, ShardId, setting, v1};
use moso_queue::base::limits::ATTEMPTS_MAX;
use moso_queue::leader::admission::authorship;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::rights::start::{Start, Way, max_priority};
use moso_queue::records::command::{Amend, StepChange};
use moso_queue::{ClassKey, Fault};
use std::collections::BTreeSet;

/// What a change expects the body of a task's work to be. The shard knows that only for a task with steps.
pub(super) fn replaced(task: &v1::TaskView, body: &[u8]) -> Option<u64> {
    (!body.is_empty() && !task.steps.is_empty()).then(|| moso_queue::records::workflow::fingerprint(body))
}

impl JobsApi {
    /// `by_panda`: PanDA's API has checked the new parameters, and has derived the bodies and files from them.
    pub(crate) async fn amend_request(
        &self,
        who: &Principal,
        request: v1::AmendRequest,
        by_panda: bool,
    ) -> Result<v1::AgainReply, Fault> {
        self.needs_steps().await?;
        let v1::AmendRequest {
            task_id,
            steps,
            files,
            retry,
            attempts,
            actor,
            replaces,
            ends_watch,
            finished,
            finished_jobs,
            asked_ago_ms,
        } = request;
        let ended_ms = 0..self.asked_at_ms(asked_ago_ms);
        let (task, (shard, seq)) = (self.task(task_id).await?, self.job_shard(task_id)?);
        if !who.is_anyone() && !who.may_steer(&task.owner, &task.group) {
            let text = format!("user {} may not change task {task_id}: it belongs to {}", who.user, task.owner);
            return Err(self.guard.forbid(who, "jobs of others", text));
        }
        if !by_panda {
            let bodies = steps.iter().map(|step| &step.body[..]);
            authorship::check(who, &task, bodies, &files).map_err(|why| self.rejected(who, why))?;
        }
        if attempts > ATTEMPTS_MAX || attempts > 0 && !retry {
            return Err(invalid(format!(
                "attempts can be set only for a retry, and must be at most {ATTEMPTS_MAX}, not {attempts}"
            )));
        }
        if ends_watch && task.steps.iter().all(|step| step.step != Role::Watch.name()) {
            return Err(invalid(format!("task {task_id} does not watch for files")));
        }
        let named = self.finished_of(&task, retry, finished, &finished_jobs)?;
        let way = if retry { Way::Retry } else { Way::Change };
        let body_types = self.new_body_types(&task, &steps).await?;
        let (steps, task) = self.step_changes(who, task, steps, way).await?;
        let mut amend =
            Amend { steps, replaces: replaced(&task, &replaces), ends_watch, body_types, ..Amend::default() };
        amend.files = self.new_files(who, &task, ShardId(shard), files, by_panda).await?;
        let actor = check::name("actor", who.name_or(&actor))?.to_owned();
        let call = RerunCall { task: seq, attempts, actor, ..RerunCall::default() };
        let mut done = Done::default();
        if retry {
            let states = FAILED.into_iter().chain(finished.then_some(JobState::Finished)).collect();
            let all = RerunCall { states, stale: true, finished: named, ended_ms, ..call.clone() };
            let positions = finished_jobs.iter().map(|id| (id - task.first_job_id) as u32);
            amend.outdated = positions.map(|at| at..at + 1).chain(finished.then_some(0..task.jobs)).collect();
            if !amend.outdated.is_empty() {
                // Otherwise the task would have the new command or table, and the results of the old one.
                let mut trial = Done::default();
                self.rerun_step(shard, RerunCall { dry_run: true, ..all.clone() }, None, &mut trial).await?;
                if let Some(why) = trial.tally.refused.keys().next() {
                    let text = format!("task {task_id} was not changed, because a job cannot run again: {why}");
                    return Err(Fault::new(Code::WrongState, text));
                }
            }
            self.rerun_task(who, &task, all, Some(amend), &mut done).await?;
            done.tally.check()?;
        } else {
            let amendment = Amendment { amend, force: Force::IfLive };
            self.rerun_step(shard, call.clone(), Some(amendment), &mut done).await?;
            done.tally.changed = live_jobs(&task);
        }
        if who.is_anyone() || *who.user != *task.owner {
            let verb = if retry { "retry" } else { "change" };
            self.guard.did(&call.actor, verb, format!("task {task_id}"), format!("{} changed", done.tally.changed));
        }
        Ok(done.reply())
    }

    /// Checks the files that replace those of a task. `None`: they stay.
    pub(super) async fn new_files(
        &self,
        who: &Principal,
        task: &v1::TaskView,
        shard: ShardId,
        files: Vec<String>,
        any_files: bool,
    ) -> Result<Option<Vec<Box<str>>>, Fault> {
        if files.is_empty() {
            return Ok(None);
        }
        if task.steps.is_empty() {
            return Err(invalid(format!("task {} has no steps: use KeepFile to attach files to it", task.task_id)));
        }
        let (mut kept, new): (Vec<String>, _) = files.into_iter().partition(|name| task.files.contains(name));
        let owner = Some(&*who.user).filter(|_| !any_files && !who.operator && !who.is_anyone());
        kept.extend(self.keep_files(new, shard, owner).await?.into_iter().map(String::from));
        kept.sort_unstable();
        kept.dedup();
        if kept.len() > moso_queue::records::workflow::FILES_MAX {
            return Err(Fault::new(
                Code::TooLarge,
                format!("a task can have at most {} files", moso_queue::records::workflow::FILES_MAX),
            ));
        }
        Ok(Some(kept.into_iter().map(Into::into).collect()))
    }

    /// Makes the checks of a submission. Also returns the task with the group, label, share and priority that its work
    /// has afterwards.
    pub(super) async fn step_changes(
        &self,
        who: &Principal,
        mut task: v1::TaskView,
        mut asked: Vec<v1::StepChange>,
        way: Way,
    ) -> Result<(Vec<StepChange>, v1::TaskView), Fault> {
        for change in asked.iter().filter(|change| Role::named(&change.step) == Some(Role::Work)) {
            for (now, new) in [(&mut task.share, &change.share), (&mut task.label, &change.label)] {
                if !new.is_empty() {
                    now.clone_from(new);
                }
            }
            task.priority = change.priority.unwrap_or(task.priority);
        }
        let old_group = task.group.clone();
        self.regroup(who, &mut task, &mut asked)?;
        // A change of nothing but the files must pass too.
        self.may_start(who, &self.meta(), &Start { priority: None, share: None, ..start_of(&task, way) }, 0)?;
        let mut changes = Vec::new();
        for change in asked {
            changes.push(self.step_change(who, &task, change, way).await?);
        }
        if task.group != old_group {
            self.may_join_group(&task)?;
        }
        Ok((changes, task))
    }

    /// Gives a new group to the task and all its steps. None of them keeps a share or priority that only the old group
    /// had a right to.
    fn regroup(&self, who: &Principal, task: &mut v1::TaskView, asked: &mut Vec<v1::StepChange>) -> Result<(), Fault> {
        let groups: BTreeSet<String> = asked.iter_mut().filter_map(|change| change.group.take()).collect();
        if groups.len() > 1 {
            return Err(invalid("all steps of a task must have the same group"));
        }
        let Some(group) = groups.into_iter().find(|group| *group != task.group) else { return Ok(()) };
        let forbid = |text: String| Err(self.guard.forbid(who, "submission", text));
        if !who.may_submit(&who.user, check::name("group", &group)?) {
            return forbid(format!("user {} is not in the group {group}", who.user));
        }
        // Single jobs may have any priority that the old group allowed.
        let [old, new] = [&task.group, &group].map(|group| max_priority(&self.meta(), &task.owner, group));
        if old > new && !who.operator {
            let (id, from) = (task.task_id, &task.group);
            return forbid(format!(
                "cannot change the group of task {id}, because its current group {from} allows higher priorities \
                 than the new one: submit a new task"
            ));
        }
        let roles = task.steps.iter().filter_map(|step| Role::named(&step.step)).chain([Role::Work]);
        for role in roles {
            if asked.iter().all(|change| Role::named(&change.step) != Some(role)) {
                asked.push(v1::StepChange { step: role.name().into(), ..v1::StepChange::default() });
            }
        }
        let shared = self.meta().share(&task.share).map(|share| share.name.clone());
        for change in asked {
            change.group = Some(group.clone());
            if change.share.is_empty() {
                change.share = shared.clone().unwrap_or_default();
            }
        }
        task.group = group;
        Ok(())
    }

    /// `task`: as it is after all changes.
    async fn step_change(
        &self,
        who: &Principal,
        task: &v1::TaskView,
        change: v1::StepChange,
        way: Way,
    ) -> Result<StepChange, Fault> {
        let v1::StepChange {
            step,
            body,
            queue,
            share,
            priority,
            needs,
            again,
            group,
            label,
            jobs_per_job,
            body_type: _,
        } = change;
        let has = |role: &Role| *role == Role::Work || task.steps.iter().any(|step| step.step == role.name());
        let role = Role::named(&step).filter(has);
        let role = role.ok_or_else(|| invalid(format!("task {} has no step {step:?}", task.task_id)))?;
        let needs = needs.unwrap_or_default();
        if !needs.tags.is_empty() || again && role != Role::Build {
            return Err(invalid("the tags of a task cannot be changed, and `again` is valid only for the build step"));
        }
        if jobs_per_job > 0 && role != Role::Merge {
            return Err(invalid("jobs_per_job can be changed only for the merge step"));
        }
        let checked = check::needs(&ClassKey::default(), &needs)?;
        let body_max = self.meta().setting(&setting::BODY_BYTES_MAX) as usize;
        if body.len() > body_max {
            return Err(invalid(format!("the job body is {} bytes, but the maximum is {body_max}", body.len())));
        }
        priority.map(check::priority).transpose()?;
        // Other work must not get what an operator has granted to the present one.
        let is_other = !body.is_empty() || again || group.is_some() || !queue.is_empty() || needs != Default::default();
        let start = Start {
            priority: priority.or(is_other.then_some(task.priority)),
            share: if share.is_empty() { is_other.then_some(&*task.share) } else { Some(&share) },
            ..start_of(task, way)
        };
        let mut change = StepChange {
            role: Some(role),
            body,
            priority,
            cores: needs.cores,
            memory_mib: checked.memory_mib,
            disk_mib: checked.disk_mib,
            wall_time_s: checked.wall_time_s,
            expected_s: checked.expected_s,
            resource_type: (*checked.resource_type).into(),
            again,
            group: group.map(Into::into),
            label: check::name("label", &label)?.into(),
            batch: jobs_per_job,
            ..StepChange::default()
        };
        let mut named = vec![(kind::QUEUE, queue.as_str()), (kind::SHARE, &share)];
        named.retain(|(_, name)| !name.is_empty());
        self.router.make_pool(&queue).await?;
        let meta = self.router.meta_with(&named).await?;
        let queue = (!queue.is_empty()).then(|| meta.queue(&queue).ok_or_else(|| unknown(kind::QUEUE, &queue)));
        let queue = queue.transpose()?;
        self.may_start(who, &meta, &Start { queue, ..start }, 0)?;
        change.queue = queue.map_or(0, |queue| queue.id);
        if !share.is_empty() {
            change.share = Some(meta.share(&share).ok_or_else(|| unknown(kind::SHARE, &share))?.id);
        }
        if is_other && !who.operator {
            self.may_change_jobs(who, task, &change, way).await?;
        }
        Ok(change)
    }

    /// A step, and each of its live jobs, may have another share or priority than the task.
    async fn may_change_jobs(
        &self,
        who: &Principal,
        task: &v1::TaskView,
        change: &StepChange,
        way: Way,
    ) -> Result<(), Fault> {
        let (shard, plain) = self.job_shard(task.task_id)?;
        let step = task.steps.iter().find(|step| step.step == change.role().name());
        let query = GetPriorities { step: step.map_or(plain, |step| JobId(step.first_job_id).seq() - 1) };
        let StepPriorities { own, jobs } = self.router.query(shard, &query).await?;
        // Only a priority that is new to the step replaces those of its jobs.
        let kept = Kept { priority: change.priority.is_none_or(|new| new == own), share: change.share.is_none() };
        self.may_keep(who, &self.meta(), &start_of(task, way), &jobs, kept)
    }
}
