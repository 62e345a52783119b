//! Admission of a task with steps, files, notifications, a key or an upstream task.

use super::check::{self, invalid, too_large};
use super::submission::{Authorized, Facts, IfOffline, Rejection, authorize, check_limits};
use crate::Fault;
use crate::base::hash::fingerprint;
use crate::base::limits::ARRAY_JOBS_MAX;
use crate::records::command::{Input, MergeOptions, ParentOptions, Submit, SubmitWorkflow, WorkflowOptions};
use crate::records::notice::TARGETS_MAX;
use crate::records::plan::feed::Feed;
use crate::records::plan::{NameSeries, WasteLimits};
use crate::records::workflow::WATCHED_JOBS;
use moso_proto::step::Role;
use moso_proto::{JobState, setting, v1};

/// Maximum pause between two jobs of a watch, s. The timeout table may close a job that waits for days.
const WATCH_S_MAX: u32 = 86_400;

/// What only PanDA's API sets of a task.
#[derive(Clone, Debug, Default)]
pub struct TaskExtras {
    pub note: String,
    /// Its outputs are registered in Rucio.
    pub registers: bool,
    /// Its key need not be unique.
    pub shares_key: bool,
    /// It may keep files of other users, since anybody who knows the name of an upload can fetch it.
    pub any_files: bool,
    /// It is accepted while its queue is offline, because PanDA's clients do not submit again by themselves.
    pub waits_if_offline: bool,
    /// The steps whose jobs read [slices](crate::records::workflow::slices).
    pub sliced: Vec<Role>,
    /// Set if its jobs come from a feed. The size of the array is then only the number of jobs that are known so far.
    pub feed: Option<Feed>,
    pub names: Vec<NameSeries>,
    pub waste: Option<WasteLimits>,
}

/// The task whose outputs a new task reads.
#[derive(Clone, Debug, Default)]
pub struct Upstream {
    pub view: v1::TaskView,
    /// Whether it, or a task further upstream, watches for new files.
    pub is_watched: bool,
}

#[derive(Clone, Debug)]
pub struct AdmittedTask {
    /// The caller adds the fingerprint of the content, and retains the files.
    pub command: SubmitWorkflow,
    /// The jobs to charge to the owner's limits. Jobs for future inputs are not counted before they exist.
    pub initial_jobs: u32,
}

struct JobCounts {
    /// For how many jobs the shard reserves numbers.
    expected: u32,
    initial: u32,
}

/// The requirements of all steps but the work.
pub fn step_needs(task: &v1::Steps) -> Vec<&v1::Needs> {
    let merge = task.merge.iter().flat_map(|merge| &merge.step);
    let watch = task.watch.iter().flat_map(|watch| &watch.step);
    task.build.iter().chain(merge).chain(watch).chain(&task.close).flat_map(|step| &step.needs).collect()
}

/// Checks a task with steps and returns its command. `upstream` describes the task's parent, if it has one.
///
/// # Errors
/// The first check that fails.
pub fn admit_task(
    mut request: v1::SubmitRequest,
    extras: TaskExtras,
    upstream: Option<&Upstream>,
    facts: Facts<'_>,
) -> Result<AdmittedTask, Rejection> {
    let (mut task, plan) = (*request.steps.take().unwrap_or_default(), request.plan.take().unwrap_or_default());
    check_shape(&task, &request, &plan, extras.feed.is_some())?;
    let counts = match &task.parent {
        // Its parent is one of PanDA's tasks, which everybody may read.
        _ if extras.feed.is_some() => JobCounts { expected: request.array.max(1), initial: request.array.max(1) },
        Some(parent) => count_downstream(parent, upstream, facts)?,
        None => JobCounts { expected: request.array, initial: request.array.max(task.watch.is_some().into()) },
    };
    check::counts(&[], counts.initial)?;
    let if_offline = if extras.feed.is_some() && request.array == 0 {
        IfOffline::Defer
    } else if extras.waits_if_offline {
        IfOffline::Wait
    } else {
        IfOffline::Refuse
    };
    let Authorized { queue, share, plan } = authorize(&mut request, Some(plan), if_offline, facts)?;
    check_limits(step_needs(&task).into_iter(), facts.meta)?;
    let TaskExtras { sliced, feed, names, waste, .. } = extras.clone();
    let options = options(&mut task, request.array, extras, facts)?;
    let jobs = request.array;
    let submission = check::submission_id(&request.submission_id)?;
    let spec = request.task.ok_or_else(check::no_task)?;
    let work = check::task(spec.clone(), Vec::new(), queue, share, facts.body_bytes_max())?;
    let mut work = Submit { submission, array: counts.expected, plan, ..work };
    let check_step = |own: Option<v1::StepSpec>| own.map(|own| step(own, &spec, &work, facts)).transpose();
    let mut build = check_step(task.build)?;
    let mut merge = check_step(task.merge.map(|merge| merge.step.unwrap_or_default()))?;
    let watch = check_step(task.watch.map(|watch| watch.step.unwrap_or_default()))?;
    let mut close = check_step(task.close)?;
    if let Some(close) = close.as_mut().filter(|_| task.close_leaves_open) {
        close.plan.get_or_insert_default().policy.leaves_open = true;
    }
    // The build runs first, so it is the step that waits for other tasks.
    if let (Some(build), Some(plan)) = (&mut build, &mut work.plan) {
        let own = build.plan.get_or_insert_default();
        (own.policy.after, own.policy.after_any) = (std::mem::take(&mut plan.policy.after), plan.policy.after_any);
    }
    for (role, step) in [(Role::Work, Some(&mut work)), (Role::Merge, merge.as_mut())] {
        if let Some(step) = step.filter(|_| sliced.contains(&role)) {
            step.plan.get_or_insert_default().progress.slicing = Some(Box::default());
        }
    }
    if feed.is_some() || waste.is_some() || !names.is_empty() {
        let plan = work.plan.get_or_insert_default();
        (plan.progress.feed, plan.policy.names, plan.policy.waste) = (feed.map(Box::new), names.into(), waste);
    }
    // PanDA's API, whose tasks have a note, has its own rules for a name that is taken.
    if !options.key.is_empty() && options.note.is_empty() {
        let steps = [Some(&work), build.as_ref(), merge.as_ref()];
        let digest = match task.command_digest {
            0 => steps.into_iter().flatten().fold(jobs.into(), |digest, step| fingerprint(digest, &step.body)),
            given => given,
        };
        work.plan.get_or_insert_default().policy.command_digest = digest;
    }
    // A key or a file needs a workflow, but must not change the task's state. PanDA calls every killed task aborted.
    if [&build, &merge, &watch, &close].iter().all(|step| step.is_none()) && options.note.is_empty() {
        work.plan.get_or_insert_default().policy.ends_like_plain = true;
    }
    let command = SubmitWorkflow { work, build, merge, watch, close, options };
    Ok(AdmittedTask { command, initial_jobs: counts.initial })
}

/// Refuses options that are out of range or exclude each other.
fn check_shape(task: &v1::Steps, work: &v1::SubmitRequest, plan: &v1::Plan, is_fed: bool) -> Result<(), Fault> {
    if task.grows_to > ARRAY_JOBS_MAX {
        return Err(invalid(format!("a task can grow to at most {ARRAY_JOBS_MAX} jobs, not {}", task.grows_to)));
    }
    if task.close_leaves_open && task.close.is_none() {
        return Err(invalid("close_leaves_open requires a closing step"));
    }
    if !work.jobs.is_empty() {
        return Err(invalid("the main step of a multi-step task must be an array, not a list of jobs"));
    }
    if work.unless_waiting || work.task.as_ref().is_some_and(|spec| !spec.unique_key.is_empty()) {
        return Err(invalid(
            "a task with steps, files or notifications cannot have a unique_key: set its `key` instead",
        ));
    }
    let needs_all_jobs = plan.goal_permille > 0 || plan.scouts > 0;
    if task.watch.is_some() && needs_all_jobs {
        return Err(invalid(
            "a task that watches for files cannot have a goal or scouts, because its jobs are created as files arrive",
        ));
    }
    if let Some(watch) = task.watch.as_ref().filter(|watch| !(1..=WATCH_S_MAX).contains(&watch.every_s)) {
        return Err(invalid(format!("the watch interval must be 1 to {WATCH_S_MAX} s, not {} s", watch.every_s)));
    }
    if task.parent.is_some() && !is_fed && (work.array > 0 || needs_all_jobs) {
        return Err(invalid(
            "a task that processes another task's outputs cannot have a job count, a goal or scouts, because its jobs \
             are created as outputs arrive",
        ));
    }
    let targets = task.notify.len();
    if targets > TARGETS_MAX {
        return Err(too_large(format!("too many notification targets: {targets} (the maximum is {TARGETS_MAX})")));
    }
    Ok(())
}

fn count_downstream(
    parent: &v1::Parent,
    upstream: Option<&Upstream>,
    Facts { who, .. }: Facts<'_>,
) -> Result<JobCounts, Rejection> {
    let id = parent.task_id;
    let Upstream { view, is_watched } =
        upstream.filter(|upstream| !upstream.view.steps.is_empty()).ok_or_else(|| {
            invalid(format!(
                "the cluster does not keep the outputs of task {id}, so another task cannot use them as input"
            ))
        })?;
    if !who.may_read(&view.owner, &view.group) {
        let text = format!("user {} may not read the outputs of task {id}: it belongs to {}", who.user, view.owner);
        return Err(Rejection::forbidden(text));
    }
    let step = |role: Role| view.steps.iter().find(|step| step.step == role.name());
    let counts = step(Role::Merge).or(step(Role::Work)).into_iter().flat_map(|step| &step.counts);
    let finished = counts.filter(|count| count.state == JobState::Finished.name()).map(|count| count.jobs).sum();
    // The parent may be extended to twice its size.
    let jobs = view.jobs.saturating_mul(2).max(if *is_watched { WATCHED_JOBS } else { 0 });
    let batches = |jobs: u32| jobs.checked_div(parent.jobs_per_job).unwrap_or(0).clamp(1, ARRAY_JOBS_MAX);
    Ok(JobCounts { expected: batches(jobs), initial: batches(finished) })
}

fn options(task: &mut v1::Steps, jobs: u32, extras: TaskExtras, facts: Facts<'_>) -> Result<WorkflowOptions, Fault> {
    let near = check::near(std::mem::take(&mut task.near), jobs)?;
    let merge = task.merge.as_ref().map(|merge| MergeOptions { batch: merge.jobs_per_job, partial: merge.partial });
    Ok(WorkflowOptions {
        key: check::name("key", &task.key)?.into(),
        unique_below: None,
        note: extras.note.into(),
        files: task.files.drain(..).map(Into::into).collect(),
        notify: task.notify.drain(..).map(Into::into).collect(),
        merge: merge.unwrap_or_default(),
        watch_s: task.watch.as_ref().map_or(0, |watch| watch.every_s),
        parent: task.parent.as_ref().map(|parent| ParentOptions {
            task: parent.task_id,
            batch: parent.jobs_per_job,
            any_end: parent.any_end,
        }),
        registers: extras.registers,
        quota: facts.meta.setting(&setting::USER_TASKS_MAX),
        input: Input { near, ..Input::default() },
        grows_to: task.grows_to,
    })
}

/// Checks a step other than the work. It inherits the task's settings, except the limits on failed and running jobs.
fn step(own: v1::StepSpec, task: &v1::TaskSpec, work: &Submit, facts: Facts<'_>) -> Result<Submit, Fault> {
    let v1::StepSpec { body, body_type, needs, retry, label, rules } = own;
    let or = |own: String, inherited: &str| if own.is_empty() { inherited.to_owned() } else { own };
    let (body_type, label) = (or(body_type, &task.body_type), or(label, &task.label));
    let spec = v1::TaskSpec { body, body_type, needs, retry, label, max_failed: 0, max_running: 0, ..task.clone() };
    let step = check::task(spec, Vec::new(), work.class.queue, work.class.share, facts.body_bytes_max())?;
    let plan = check::plan(v1::Plan { rules, ..v1::Plan::default() })?;
    Ok(Submit { submission: work.submission, array: 1, plan, ..step })
}
