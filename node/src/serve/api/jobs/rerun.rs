//! Reruns ended jobs, task by task.

mod redo;

use super::act::{Act, EMPTY, selected};
use super::admission::{Kept, start_of};
use super::tally::{ENDED, Tally};
use super::{JobsApi, PAGE_MAX};
use crate::serve::api::check;
use crate::serve::status::invalid;
use crate::shards::calls::{AmendTask, Amendment, Force, Priorities, RerunCall, RerunReply};
use moso_proto::step::Role;
use moso_proto::{Code, JobId, JobState, ShardId, level, v1};
use moso_queue::base::limits::ATTEMPTS_MAX;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::rights::start::Way;
use moso_queue::leader::task_views::DELETED_QUEUE;
use moso_queue::records::command::{Action, Amend};
use moso_queue::{Fault, Reason};
use std::collections::{BTreeMap, BTreeSet};

/// States of jobs that ended without success.
pub(super) const FAILED: [JobState; 3] = [JobState::Failed, JobState::Cancelled, JobState::Closed];

const UNKNOWN: &str = "it does not exist, or is no longer in the archive";
const FINISHED: &str = "it has finished: use --finished to run it again";
const BLOCKED: &str = "a job that it depends on has failed: retry that job, and this one will be retried too";
const GONE: &str = "its command is no longer stored";

/// What a call has done so far.
#[derive(Default)]
pub(super) struct Done {
    pub tally: Tally,
    jobs: Vec<u64>,
    /// Of the jobs of a dry run.
    priorities: Priorities,
}

impl Done {
    pub(super) fn reply(self) -> v1::AgainReply {
        let v1::ActReply { matched, changed, interrupted, refused } = self.tally.reply();
        v1::AgainReply { matched, changed, interrupted, refused, jobs: self.jobs }
    }
}

/// The steps of a task in the order in which they run, or the plain task as one.
fn steps_of(task: &v1::TaskView) -> Vec<v1::StepView> {
    let plain =
        || v1::StepView { first_job_id: task.first_job_id, counts: task.counts.clone(), ..v1::StepView::default() };
    if task.steps.is_empty() { vec![plain()] } else { task.steps.clone() }
}

impl JobsApi {
    pub(super) async fn rerun_request(
        &self,
        who: &Principal,
        request: v1::AgainRequest,
    ) -> Result<v1::AgainReply, Fault> {
        let v1::AgainRequest { selector, error, from_ms, to_ms, attempts, dry_run, actor, asked_ago_ms, finished } =
            request;
        let selector = selector.unwrap_or_default();
        if selector == v1::Selector::default() {
            return Err(invalid(EMPTY));
        }
        if attempts > ATTEMPTS_MAX {
            return Err(invalid(format!("the number of attempts ({attempts}) exceeds the maximum of {ATTEMPTS_MAX}")));
        }
        if self.meta().level() < level::AGAIN {
            return Err(Fault::new(Code::Unavailable, "ended jobs can be retried only once all nodes are upgraded"));
        }
        if finished {
            self.check_redo(&selector)?;
        }
        let actor: Box<str> = check::name("actor", who.name_or(&actor))?.into();
        let act = Act { who, action: Action::Retry(attempts), actor: actor.clone(), dry_run };
        let mut done = Done::default();
        if error.is_none() && from_ms == 0 && to_ms == 0 {
            self.rerun_live(&selector, &act, &mut done).await?;
            // Jobs that have ended are handled next.
            done.tally.refused.remove(ENDED);
        }
        let ended_ms = from_ms..self.asked_at_ms(asked_ago_ms).min(if to_ms == 0 { u64::MAX } else { to_ms });
        let given = |state: &JobState| selector.states.is_empty() || selector.states.iter().any(|s| s == state.name());
        let states = FAILED.into_iter().chain(finished.then_some(JobState::Finished)).filter(given).collect();
        let stale = selector.states.is_empty();
        let call =
            RerunCall { states, stale, error, ended_ms, attempts, actor: actor.into(), dry_run, ..Default::default() };
        if !call.states.is_empty() {
            self.rerun_ended(who, &selector, call, &mut done).await?;
        }
        if let Some(outcome) = done.tally.outcome(who).filter(|_| !dry_run) {
            self.guard.did(&act.actor, "retry", selected(&selector), outcome);
        }
        done.tally.check().map(|()| done.reply())
    }

    /// When a repeated request was first sent. Jobs that have ended since may have been rerun by it already.
    pub(super) fn asked_at_ms(&self, asked_ago_ms: u64) -> u64 {
        if asked_ago_ms == 0 { u64::MAX } else { self.clock.wall_ms().saturating_sub(asked_ago_ms) }
    }

    async fn rerun_ended(
        &self,
        who: &Principal,
        selector: &v1::Selector,
        call: RerunCall,
        done: &mut Done,
    ) -> Result<(), Fault> {
        if !selector.jobs.is_empty() || !selector.tasks.is_empty() {
            for (task, jobs) in self.named(selector, call.states.contains(&JobState::Finished), &mut done.tally).await?
            {
                // A workflow that is named without conditions goes on even if none of its jobs has failed.
                let is_whole =
                    jobs.is_empty() && call.error.is_none() && call.ended_ms.start == 0 && selector.states.is_empty();
                let amend = (is_whole && !task.steps.is_empty()).then(Amend::default);
                self.rerun_task(who, &task, RerunCall { jobs, ..call.clone() }, amend, done).await?;
            }
            return Ok(());
        }
        let selector = v1::Selector { states: Vec::new(), ..selector.clone() };
        let mut next = Some(String::new());
        while let Some(cursor) = next {
            let request = v1::ListRequest { selector: Some(selector.clone()), limit: PAGE_MAX, cursor };
            let (tasks, cursor) = self.list::<v1::TaskView>(request).await?;
            for task in tasks {
                self.rerun_task(who, &task, call.clone(), None, done).await?;
            }
            next = Some(cursor).filter(|cursor| !cursor.is_empty());
        }
        Ok(())
    }

    /// Gives more attempts to jobs that have not ended. With 0, jobs that wait for their next attempt become ready at
    /// once.
    async fn rerun_live(&self, selector: &v1::Selector, act: &Act<'_>, done: &mut Done) -> Result<(), Fault> {
        let defined = JobState::Defined.name().to_owned();
        if act.action != Action::Retry(0) {
            return self.act_on_all(selector, act, &mut done.tally).await;
        }
        if !selector.states.is_empty() && !selector.states.contains(&defined) {
            return Ok(());
        }
        let selector = v1::Selector { states: vec![defined], ..selector.clone() };
        let mut next = Some(String::new());
        while let Some(cursor) = next {
            let request = v1::ListRequest { selector: Some(selector.clone()), limit: PAGE_MAX, cursor };
            let (jobs, cursor) = self.list::<v1::JobView>(request).await?;
            let waits =
                |job: &v1::JobView| job.reason == Reason::BackOff.text() || job.reason == Reason::Postponed.text();
            let jobs: Vec<u64> = jobs.into_iter().filter(waits).map(|job| job.job_id).collect();
            done.jobs.extend(&jobs);
            self.act_on_all(&v1::Selector { jobs, ..v1::Selector::default() }, act, &mut done.tally).await?;
            next = Some(cursor).filter(|cursor| !cursor.is_empty());
        }
        Ok(())
    }

    /// The tasks that the selector names, and those of the jobs that it names, with these jobs.
    async fn named(
        &self,
        selector: &v1::Selector,
        with_finished: bool,
        tally: &mut Tally,
    ) -> Result<Vec<(v1::TaskView, BTreeSet<u64>)>, Fault> {
        let mut tasks = BTreeMap::new();
        let mut refuse = |why, id| tally.refuse(why, 1, id);
        for &id in &selector.jobs {
            match self.job(id, false).await {
                Ok(job) if job.state == JobState::Finished.name() && !with_finished => refuse(FINISHED, id),
                Ok(v1::JobView { task_id, owner, group, label, share, priority, step, index, .. }) => {
                    // Each step is retried like a plain task, in the order in which they run.
                    // Older nodes tell no position.
                    let first_job_id = if step.is_empty() { task_id + 1 } else { id - u64::from(index) };
                    let task = v1::TaskView {
                        task_id,
                        owner,
                        group,
                        label,
                        share,
                        first_job_id,
                        priority,
                        ..Default::default()
                    };
                    let step = (task_id, Role::named(&step));
                    let (task, jobs) = tasks.entry(step).or_insert((task, BTreeSet::new()));
                    task.priority = task.priority.max(priority);
                    jobs.insert(JobId(id).seq());
                }
                Err(fault) if fault.code == Code::NotFound => refuse(UNKNOWN, id),
                Err(fault) => return Err(fault),
            }
        }
        for &id in &selector.tasks {
            match self.task(id).await {
                Ok(task) => {
                    tasks.retain(|(other, _), _| *other != id);
                    tasks.insert((id, None), (task, BTreeSet::new()));
                }
                Err(fault) if fault.code == Code::NotFound => refuse(UNKNOWN, id),
                Err(fault) => return Err(fault),
            }
        }
        Ok(tasks.into_values().collect())
    }

    /// Refuses a retry of these steps that the caller may not make. Otherwise it would be a way around every limit.
    async fn may_rerun(
        &self,
        who: &Principal,
        task: &v1::TaskView,
        steps: &[v1::StepView],
        call: &RerunCall,
        amend: Option<&Amend>,
    ) -> Result<(), Fault> {
        let (meta, (shard, _)) = (self.meta(), self.job_shard(task.task_id)?);
        let start = start_of(task, Way::Retry);
        self.may_start(who, &meta, &start, 0)?;
        let counts = !call.dry_run && Self::counts_jobs(who, &meta, &start);
        if who.operator && !counts {
            return Ok(());
        }
        let mut jobs = 0;
        for step in steps {
            let call = RerunCall { dry_run: true, ..redo::for_step(call, step) };
            let (mut would, role) = (Done::default(), Role::named(&step.step).unwrap_or(Role::Work));
            self.rerun_step(shard, call, None, &mut would).await?;
            // What a change replaces was checked with it.
            let changes = || amend.iter().flat_map(|amend| &amend.steps).filter(|change| change.role() == role);
            let kept = Kept {
                priority: changes().all(|change| change.priority.is_none()),
                share: changes().all(|change| change.share.is_none()),
            };
            self.may_keep(who, &meta, &start, &would.priorities, kept)?;
            jobs += would.tally.changed;
        }
        self.may_start(who, &meta, &start, if counts { u32::try_from(jobs).unwrap_or(u32::MAX) } else { 0 })
    }

    /// Reruns jobs of a task, step by step. With `amend`, the task also changes, and a workflow goes on in any case.
    /// `task` has the group, share and priority with which the jobs will run.
    pub(super) async fn rerun_task(
        &self,
        who: &Principal,
        task: &v1::TaskView,
        call: RerunCall,
        amend: Option<Amend>,
        done: &mut Done,
    ) -> Result<(), Fault> {
        let failed = |count: &v1::StateCount| call.states.iter().any(|state| state.name() == count.state);
        let builds = amend.iter().flat_map(|amend| &amend.steps).any(|step| step.again);
        let is_build = |step: &v1::StepView| step.step == Role::Build.name();
        let mut steps = steps_of(task);
        steps.retain(|step| redo::may_select(&call, step) || builds && is_build(step));
        // A task that is done keeps the change for the jobs that it may still get.
        let keeps = !task.steps.is_empty() && amend.as_ref().is_some_and(|amend| !amend.steps.is_empty());
        let goes_on = amend.is_some() && (task.ended_ms == 0 || !task.succeeded || task.parent > 0 || keeps);
        if steps.is_empty() && !goes_on {
            return Ok(());
        }
        if !who.is_anyone() && !who.may_steer(&task.owner, &task.group) {
            done.tally.forbid(call.jobs.len().max(1) as u64, task.task_id);
            return Ok(());
        }
        let moves = amend.iter().flat_map(|amend| &amend.steps).any(|step| step.queue > 0);
        if task.ended_ms > 0 && !task.steps.is_empty() && !moves && task.queue.starts_with(DELETED_QUEUE) {
            let text =
                format!("the queue of task {} no longer exists: retry the task in another queue (--to)", task.task_id);
            return Err(Fault::new(Code::NotFound, text));
        }
        let (shard, seq) = self.job_shard(task.task_id)?;
        match self.may_rerun(who, task, &steps, &call, amend.as_ref()).await {
            // The other tasks of the call may pass.
            Err(fault) if matches!(fault.code, Code::Forbidden | Code::TooLarge) => {
                let counts = steps.iter().flat_map(|step| &step.counts).filter(|count| failed(count));
                let jobs = counts.map(|count| u64::from(count.jobs)).sum::<u64>().max(call.jobs.len() as u64);
                done.tally.deny(fault, jobs.max(1), task.task_id);
                return Ok(());
            }
            checked => checked?,
        }
        if !call.dry_run {
            self.check_shard_capacity(ShardId(shard), &self.meta())?;
        }
        // A task that was named by its jobs has not been read.
        let whole = if call.jobs.is_empty() { Some(task.clone()) } else { self.task(task.task_id).await.ok() };
        let has_key = whole.as_ref().is_some_and(|whole| !whole.unique_key.is_empty());
        let remakes = redo::may_remake(&call, task);
        let (before, dry_run) = (done.tally.changed, call.dry_run);
        for step in steps {
            let force = if builds && is_build(&step) { Force::Always } else { Force::Never };
            let mut amendment = amend.clone().map(|amend| Amendment { amend, force });
            amendment
                .iter_mut()
                .flat_map(|some| &mut some.amend.steps)
                .for_each(|change| change.again &= is_build(&step));
            let call = redo::for_step(&call, &step);
            let failures = step.counts.iter().filter(|count| failed(count)).map(|count| u64::from(count.jobs));
            let jobs = failures.sum::<u64>().max(call.jobs.len() as u64);
            match self.rerun_step(shard, call, amendment, done).await {
                // Another task has taken its unique key. The other tasks of the call may pass.
                Err(fault) if fault.code == Code::Conflict && has_key => {
                    done.tally.deny(fault, jobs, task.task_id);
                    return Ok(());
                }
                result => result?,
            }
        }
        if let Some(whole) = whole.as_ref().filter(|_| remakes && !dry_run) {
            self.merge_again(who, whole, &call, amend.as_ref(), done).await?;
        }
        if let Some(amend) = amend.filter(|_| goes_on && !builds && done.tally.changed == before) {
            let call = RerunCall { task: seq, ended_ms: 0..0, ..call };
            self.rerun_step(shard, call, Some(Amendment { amend, force: Force::Always }), done).await?;
            done.tally.changed += u64::from(task.ended_ms > 0 && !task.succeeded && !task.steps.is_empty());
        }
        if *task.owner != *who.user {
            done.tally.foreign += done.tally.changed - before;
        }
        if let Some(whole) = whole.filter(|_| !dry_run && (goes_on || done.tally.changed > before)) {
            self.resume_followers(&whole).await;
        }
        Ok(())
    }

    /// Reruns jobs of a plain task or a step.
    pub(super) async fn rerun_step(
        &self,
        shard: u16,
        mut call: RerunCall,
        amendment: Option<Amendment>,
        Done { tally, jobs: rerun, priorities: all }: &mut Done,
    ) -> Result<(), Fault> {
        loop {
            let (reply, interrupted) = match amendment.clone() {
                Some(amendment) => {
                    self.router.write_tracked(shard, &AmendTask { rerun: call.clone(), amendment }).await?
                }
                None => self.router.write_tracked(shard, &call).await?,
            };
            let RerunReply { jobs, blocked, gone, now_ms, next, priorities, refused } = reply;
            tally.interrupted |= interrupted && !call.dry_run;
            priorities.0.into_iter().for_each(|(share, priority)| all.add(share, priority));
            let changed = jobs.len() as u64;
            let room = (PAGE_MAX as usize).saturating_sub(rerun.len());
            rerun.extend(jobs.iter().take(room).map(|&seq| ShardId(shard).id(seq)));
            // Jobs that end from now on were rerun by this call, or are unrelated to it.
            call.ended_ms.end = call.ended_ms.end.min(now_ms + 1);
            tally.changed += changed;
            tally.matched += changed;
            let refused = refused.map(|(why, jobs)| (why.text(), jobs));
            for (why, jobs) in [(BLOCKED, blocked), (GONE, gone.into_iter().collect())].into_iter().chain(refused) {
                tally.matched += jobs.len() as u64;
                jobs.first()
                    .into_iter()
                    .for_each(|&example| tally.refuse(why, jobs.len() as u64, ShardId(shard).id(example)));
            }
            match next {
                Some(next) => call.from = next,
                None => return Ok(()),
            }
        }
    }
}
