//! The rules for retries: which jobs a request selects, and which calls rerun them.

use super::act::{Act, check_attempts, check_selector};
use super::{Ownership, Skipped, StepSummary, TaskSummary};
use crate::Fault;
use crate::leader::admission::check::{self, invalid};
use crate::leader::retry::{Amendment, Force, RetryCall};
use crate::leader::rights::Principal;
use crate::meta::MetaView;
use crate::records::command::{Action, Amend};
use moso_proto::step::Role;
use moso_proto::{Code, JobId, JobState, TaskId, v1};
use std::collections::{BTreeMap, BTreeSet};

/// A request to retry jobs that has been checked.
#[derive(Clone, Debug)]
pub struct Retry {
    /// What happens to the `live` jobs.
    pub act: Act,
    pub live: LiveJobs,
    /// What happens to the ended jobs of each selected task.
    pub call: RetryCall,
}

/// The selected jobs that a retry affects although they have not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LiveJobs {
    None,
    /// Jobs that wait for their next attempt become ready at once.
    BackingOff,
    /// All get more attempts.
    All,
}

impl Retry {
    pub fn new(request: v1::ActRequest, who: &Principal) -> Result<Retry, Fault> {
        let v1::ActRequest { selector, action, dry_run, actor, .. } = request;
        let Some(v1::act_request::Action::Retry(v1::Retry { attempts, finished })) = action else {
            return Err(invalid("the action is not a retry"));
        };
        let (mut selector, attempts) = (check_selector(selector)?, check_attempts(attempts)?);
        if selector.states.is_empty() && !selector.failure.is_empty() {
            selector.states.push(JobState::Failed.to_string());
        }
        if finished && selector.jobs.is_empty() && selector.tasks.is_empty() {
            return Err(invalid("to run finished jobs again, specify the tasks or jobs by their IDs"));
        }
        let actor = check::name("actor", who.name_or(&actor))?;
        let any_state = selector.states.is_empty();
        let selected = moso_proto::StateSet::parse(&selector.states).map_err(|error| invalid(error.to_string()))?;
        let is_selected = |state: &JobState| any_state || selected.has_any(*state);
        let live = match attempts {
            // Only jobs that have ended can meet these conditions.
            _ if selector.has_ending() => LiveJobs::None,
            0 if is_selected(&JobState::Defined) => LiveJobs::BackingOff,
            0 => LiveJobs::None,
            _ => LiveJobs::All,
        };
        let call = RetryCall {
            states: states(finished).filter(is_selected).collect(),
            stale: any_state,
            error: selector.error,
            ended_ms: selector.ended_ms(),
            attempts,
            actor: actor.into(),
            dry_run,
            ..RetryCall::default()
        };
        Ok(Retry { act: Act { action: Action::Retry(attempts), selector, actor: actor.into(), dry_run }, live, call })
    }

    /// A workflow that is named without conditions continues even if none of its jobs has failed. This returns the
    /// empty amendment that has that effect.
    pub(super) fn continuation(&self, selection: &Selection) -> Option<Amend> {
        let (call, selector) = (&self.call, &self.act.selector);
        let is_unconditional = !selector.has_ending() && selector.states.is_empty() && !call.only.has_conditions();
        let is_workflow = matches!(selection, Selection::Task(task) if task.is_workflow);
        (is_workflow && !selector.tasks.is_empty() && is_unconditional).then(Amend::default)
    }
}

/// The final states that a retry selects.
pub(super) fn states(with_finished: bool) -> impl Iterator<Item = JobState> {
    [JobState::Failed, JobState::Cancelled, JobState::Closed]
        .into_iter()
        .chain(with_finished.then_some(JobState::Finished))
}

/// When a repeated request was first sent. Jobs that have ended since may have been rerun by it already.
pub(super) fn cutoff_ms(now_ms: u64, sent_ago_ms: u64) -> u64 {
    if sent_ago_ms == 0 { u64::MAX } else { now_ms.saturating_sub(sent_ago_ms) }
}

/// The part of one task that a request has selected.
#[derive(Clone, Debug)]
pub enum Selection {
    Task(TaskSummary),
    /// Jobs of one step that were named by their IDs. `ownership` has the highest of their priorities.
    Jobs {
        task: u64,
        step: u64,
        ownership: Ownership,
        jobs: BTreeSet<u64>,
    },
}

impl Selection {
    pub(super) fn task_id(&self) -> u64 {
        match self {
            Selection::Task(task) => task.id,
            Selection::Jobs { task, .. } => *task,
        }
    }

    pub(super) fn ownership(&self) -> &Ownership {
        match self {
            Selection::Task(TaskSummary { ownership, .. }) | Selection::Jobs { ownership, .. } => ownership,
        }
    }
}

/// Groups the jobs and tasks that a request names. The steps of a task are in the order in which they run.
#[derive(Default)]
pub struct Selections(BTreeMap<(u64, Option<Role>), Selection>);

impl Selections {
    pub fn add_job(&mut self, job: v1::JobView, retry: &Retry) -> Result<(), Skipped> {
        let v1::JobView { job_id, task_id, state, owner, group, label, share, priority, step, index, .. } = job;
        if matches!(state.parse(), Ok(JobState::Finished)) && !retry.call.states.contains(&JobState::Finished) {
            return Err(Skipped::Finished);
        }
        let (seq, role) = (JobId(job_id).seq(), Role::named(&step));
        // Nodes that know no steps report no position.
        let step = if step.is_empty() { TaskId(task_id).seq() } else { seq - u64::from(index) - 1 };
        let ownership = Ownership { owner, group, label, share, priority };
        let first = Selection::Jobs { task: task_id, step, ownership, jobs: BTreeSet::new() };
        if let Selection::Jobs { ownership, jobs, .. } = self.0.entry((task_id, role)).or_insert(first) {
            ownership.priority = ownership.priority.max(priority);
            jobs.insert(seq);
        }
        Ok(())
    }

    /// A whole task replaces those of its jobs that were added before.
    pub fn add_task(&mut self, task: TaskSummary) {
        for &role in Role::ALL {
            self.0.remove(&(task.id, Some(role)));
        }
        self.0.insert((task.id, None), Selection::Task(task));
    }

    pub fn into_vec(self) -> Vec<Selection> {
        self.0.into_values().collect()
    }
}

/// The call that reruns jobs of one step.
#[derive(Clone, Debug)]
pub(super) struct StepRetry {
    pub role: Role,
    pub call: RetryCall,
    pub amendment: Option<Amendment>,
    /// The number of jobs to report if the call is denied.
    pub jobs: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct RetryPlan {
    pub steps: Vec<StepRetry>,
    /// The task continues or changes even if no job runs again.
    pub continues: bool,
    /// The call that has this effect if those in `steps` rerun nothing.
    pub fallback: Option<StepRetry>,
    /// Finished jobs may run again, so that merge jobs become stale.
    pub may_remake: bool,
}

pub(super) enum Decision {
    Nothing,
    Forbidden { jobs: u64 },
    Run(Box<RetryPlan>),
}

/// Decides how to retry a part of a task. With `amend`, the task also changes, and `selection` must describe it as it
/// is afterwards.
pub(super) fn plan_retry(
    selection: &Selection,
    call: &RetryCall,
    amend: Option<&Amend>,
    who: &Principal,
) -> Result<Decision, Fault> {
    let (mut plan, named_jobs) = match selection {
        Selection::Task(task) => (plan_task(task, call, amend), 1),
        // Named jobs are treated like work in every step, so they run again even if they have finished.
        Selection::Jobs { step, jobs, .. } => {
            let (call, jobs) = (RetryCall { task: *step, jobs: jobs.clone(), ..call.clone() }, jobs.len() as u64);
            let steps = vec![StepRetry { role: Role::Work, call, amendment: None, jobs }];
            (RetryPlan { steps, ..RetryPlan::default() }, jobs)
        }
    };
    plan.may_remake |= call.states.contains(&JobState::Finished) || !call.finished.is_empty();
    if plan.steps.is_empty() && !plan.continues {
        return Ok(Decision::Nothing);
    }
    if !selection.ownership().permits(who) {
        return Ok(Decision::Forbidden { jobs: named_jobs });
    }
    let moves = amend.is_some_and(|amend| amend.steps.iter().any(|change| change.queue > 0));
    match selection {
        Selection::Task(task) if task.has_ended && task.is_workflow && task.is_queue_deleted && !moves => {
            let text =
                format!("the queue of task {} no longer exists: retry the task in another queue (--to)", task.id);
            Err(Fault::new(Code::NotFound, text))
        }
        _ => Ok(Decision::Run(Box::new(plan))),
    }
}

fn plan_task(task: &TaskSummary, call: &RetryCall, amend: Option<&Amend>) -> RetryPlan {
    let changes = amend.map_or(&[][..], |amend| &amend.steps);
    let rebuilds = changes.iter().any(|change| change.again);
    let mut steps = Vec::new();
    for step in &task.steps {
        let is_rebuilt = rebuilds && step.role == Role::Build;
        let retry = plan_step(step, call, amend, is_rebuilt);
        let has_selected_jobs = step.jobs_in(&retry.call.states) > 0 || !retry.call.finished.is_empty();
        if is_rebuilt || has_selected_jobs || call.stale && step.has_stale_jobs {
            steps.push(retry);
        }
    }
    let is_done = task.has_ended && task.has_succeeded;
    // A workflow that is done keeps a change for the jobs that it may still get.
    let has_changes = !changes.is_empty() || amend.is_some_and(|amend| amend.revision.is_some());
    let continues = amend.is_some() && (!is_done || task.has_parent || task.is_workflow && has_changes);
    let fallback = amend.filter(|_| continues && !rebuilds).map(|amend| StepRetry {
        role: Role::Work,
        call: RetryCall { task: TaskId(task.id).seq(), ended_ms: 0..0, ..call.clone() },
        amendment: Some(Amendment { amend: amend.clone(), force: Force::Always }),
        // A workflow that is reopened counts as one job.
        jobs: (task.is_workflow && task.has_ended && !task.has_succeeded).into(),
    });
    let may_remake = call.stale && task.steps.iter().any(|step| step.has_stale_jobs);
    RetryPlan { steps, continues, fallback, may_remake }
}

fn plan_step(step: &StepSummary, call: &RetryCall, amend: Option<&Amend>, is_rebuilt: bool) -> StepRetry {
    let jobs = step.jobs_in(&call.states);
    let mut call = RetryCall { task: step.seq, ..call.clone() };
    // Finished jobs of the other steps run again only if they are stale.
    if step.role != Role::Work {
        call.states.retain(|state| *state != JobState::Finished);
        call.finished.clear();
    }
    let amendment = amend.cloned().map(|mut amend| {
        for change in &mut amend.steps {
            change.again &= is_rebuilt;
        }
        Amendment { amend, force: if is_rebuilt { Force::Always } else { Force::Never } }
    });
    StepRetry { role: step.role, call, amendment, jobs }
}

/// Reruns the merge jobs that `call` has made stale, whatever its conditions were.
pub(super) fn plan_merge(task: &TaskSummary, call: &RetryCall, amend: Option<&Amend>) -> Option<StepRetry> {
    let (attempts, actor) = (call.attempts, call.actor.clone());
    let call = RetryCall { stale: true, ended_ms: 0..u64::MAX, attempts, actor, ..RetryCall::default() };
    Some(plan_step(task.step(Role::Merge)?, &call, amend, false))
}

/// Whether a retry must be counted towards a limit on live jobs or on the rate of submissions.
pub(super) fn has_job_limits(who: &Principal, (owner, group): (&str, &str), meta: &MetaView) -> bool {
    let of_group = meta.group_name(group).map_or(0, |group| meta.user(&group).max_live);
    of_group > 0 || meta.user(owner).max_live > 0 || meta.user(&who.user).jobs_per_s > 0
}
