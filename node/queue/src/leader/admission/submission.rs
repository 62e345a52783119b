//! Admission of a plain task, and the checks that tasks with steps share with it.

use super::check::{self, invalid};
use crate::Fault;
use crate::base::limits::PRIORITY_DEFAULT;
use crate::leader::rights::Principal;
use crate::leader::rights::start::{Check, Denied, Start, Way, default_priority};
use crate::meta::{MetaView, Traits};
use crate::records::command::Submit;
use crate::records::plan::Plan;
use moso_proto::object::{Subject, kind};
use moso_proto::pool::is_pool;
use moso_proto::{Code, setting, v1};
use std::collections::BTreeSet;

/// What admission depends on besides the request.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    pub who: &'a Principal,
    pub meta: &'a MetaView,
    pub now_ms: u64,
}

impl Facts<'_> {
    pub(super) fn body_bytes_max(&self) -> usize {
        self.meta.setting(&setting::BODY_BYTES_MAX) as usize
    }
}

/// Why a request was not admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The request is malformed, too large, or refers to something that does not exist.
    Unfit(Fault),
    /// The caller may not make it. Nodes count these rejections.
    Denied(Denied),
}

impl Rejection {
    pub(crate) fn forbidden(text: String) -> Self {
        Rejection::Denied(Denied { check: Check::Role, fault: Fault::new(Code::Forbidden, text) })
    }
}

impl From<Fault> for Rejection {
    fn from(fault: Fault) -> Self {
        Rejection::Unfit(fault)
    }
}

impl From<Denied> for Rejection {
    fn from(denied: Denied) -> Self {
        Rejection::Denied(denied)
    }
}

pub fn unknown(kind: &str, name: &str) -> Fault {
    Fault::new(Code::NotFound, format!("there is no {kind} {name:?}; `moso {kind} --help` explains how to create one"))
}

/// `object`: the name of the limit's object, with its prefix.
pub fn undefined_limit(object: &str) -> Fault {
    Fault::new(Code::NotFound, format!("the {} is not defined", Subject::of_key(object)))
}

/// The objects that a submission refers to. A node that lags behind must wait for them before it decides.
#[derive(Debug, PartialEq, Eq)]
pub struct Prerequisites<'a> {
    /// A queue, or a pool that the node creates if necessary.
    pub queue: &'a str,
    pub share: &'a str,
    pub limits: BTreeSet<&'a str>,
}

impl<'a> Prerequisites<'a> {
    /// `steps`: the requirements of the task's other steps.
    ///
    /// # Errors
    /// If a name is malformed, or if a pool would be created for somebody who may not submit.
    pub fn of(
        request: &'a v1::SubmitRequest,
        steps: impl IntoIterator<Item = &'a v1::Needs>,
        facts: Facts<'a>,
    ) -> Result<Self, Rejection> {
        let spec = request.task.as_ref().ok_or_else(check::no_task)?;
        let start = start_of(spec, &request.jobs, facts)?;
        if is_pool(&spec.queue) {
            start.check(facts.who, facts.meta, facts.now_ms)?;
        }
        let limits = limits_of(needs_of(spec, &request.jobs).chain(steps)).collect();
        Ok(Prerequisites { queue: &spec.queue, share: share_of(spec, &start, facts.meta), limits })
    }
}

/// Checks a plain task and returns its command. The caller adds the fingerprint of the content.
///
/// # Errors
/// The first check that fails.
pub fn admit(mut request: v1::SubmitRequest, facts: Facts<'_>) -> Result<Submit, Rejection> {
    if request.unless_waiting && request.task.as_ref().is_none_or(|task| task.unique_key.is_empty()) {
        return Err(check::invalid("`unless_waiting` needs a unique_key").into());
    }
    let plan = request.plan.take();
    let Authorized { queue, share, plan } = authorize(&mut request, plan, IfOffline::Refuse, facts)?;
    Ok(Submit { plan, ..check::submit(request, queue, share, facts.body_bytes_max())? })
}

/// What happens to a submission for a queue that is offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfOffline {
    /// The queue may also be draining, because the jobs are created only once it is open.
    Defer,
    Refuse,
    Wait,
}

/// Where a task's jobs go, and under which policy.
pub(super) struct Authorized {
    pub queue: u32,
    pub share: u32,
    pub plan: Option<Box<Plan>>,
}

/// Checks what depends on the caller and the cluster, and fills in the caller's defaults.
pub(super) fn authorize(
    request: &mut v1::SubmitRequest,
    plan: Option<v1::Plan>,
    if_offline: IfOffline,
    facts: Facts<'_>,
) -> Result<Authorized, Rejection> {
    let Facts { who, meta, now_ms } = facts;
    if plan.as_ref().is_some_and(|plan| plan.inputs.is_some()) && !request.jobs.is_empty() {
        let text = "input sizes are supported only for job arrays: for a list of jobs, include the size of each \
                    job's input in its disk requirement";
        return Err(invalid(text).into());
    }
    let plan = plan.map(check::plan).transpose()?.flatten();
    let spec = request.task.as_mut().ok_or_else(check::no_task)?;
    let start = start_of(spec, &request.jobs, facts)?;
    check_limits(needs_of(spec, &request.jobs), meta)?;
    let queue = meta.queue(&spec.queue).ok_or_else(|| unknown(kind::QUEUE, &spec.queue))?;
    let share_name = share_of(spec, &start, meta);
    let share = meta.share(share_name).ok_or_else(|| unknown(kind::SHARE, share_name))?;
    let waits = if_offline == IfOffline::Defer || if_offline == IfOffline::Wait && meta.is_offline(queue, now_ms);
    Start { share: Some(share_name), queue: (!waits).then_some(queue), ..start }.check(who, meta, now_ms)?;
    fill_in(spec, &mut request.jobs, facts);
    Ok(Authorized { queue: queue.id, share: share.id, plan })
}

/// Describes the jobs as they will be once the defaults are filled in. The names are checked first, because they appear
/// in error messages and are matched against patterns.
fn start_of<'a>(spec: &'a v1::TaskSpec, jobs: &[v1::JobSpec], facts: Facts<'a>) -> Result<Start<'a>, Fault> {
    let owner = check::name("owner", if spec.owner.is_empty() { &facts.who.user } else { &spec.owner })?;
    let group = check::name("group", &spec.group)?;
    let label = check::name("label", if spec.label.is_empty() { check::LABEL_DEFAULT } else { &spec.label })?;
    check::name("name", &spec.name)?;
    check::name("campaign", &spec.campaign)?;
    check::name("processing_type", &spec.processing_type)?;
    // The default gives way to a lower maximum, so it needs no permission.
    let priorities = jobs.iter().map(|job| job.priority.unwrap_or(spec.priority));
    let priorities = priorities.chain(jobs.is_empty().then_some(spec.priority));
    let priority = priorities.filter(|priority| *priority != PRIORITY_DEFAULT).max();
    Ok(Start { way: Way::Submit, owner, group, label, priority, share: None, queue: None })
}

fn share_of<'a>(spec: &'a v1::TaskSpec, start: &Start<'_>, meta: &'a MetaView) -> &'a str {
    if !spec.share.is_empty() {
        return &spec.share;
    }
    let Start { owner, group, label, .. } = *start;
    let v1::TaskSpec { name, campaign, processing_type, body_type, .. } = spec;
    meta.share_of(&Traits { owner, group, label, name, campaign, processing_type, body_type })
}

fn fill_in(spec: &mut v1::TaskSpec, jobs: &mut [v1::JobSpec], facts: Facts<'_>) {
    if spec.owner.is_empty() {
        spec.owner = facts.who.user.to_string();
    }
    let usual = default_priority(facts.who, facts.meta, &spec.owner, &spec.group);
    let priorities = jobs.iter_mut().filter_map(|job| job.priority.as_mut()).chain([&mut spec.priority]);
    priorities.filter(|priority| **priority == PRIORITY_DEFAULT).for_each(|priority| *priority = usual);
}

fn needs_of<'a>(spec: &'a v1::TaskSpec, jobs: &'a [v1::JobSpec]) -> impl Iterator<Item = &'a v1::Needs> {
    spec.needs.iter().chain(jobs.iter().flat_map(|job| &job.needs))
}

fn limits_of<'a>(needs: impl Iterator<Item = &'a v1::Needs>) -> impl Iterator<Item = &'a str> {
    needs.flat_map(|needs| &needs.tags).filter(|tag| Subject::of_key(tag).is_limit()).map(String::as_str)
}

pub(super) fn check_limits<'a>(needs: impl Iterator<Item = &'a v1::Needs>, meta: &MetaView) -> Result<(), Fault> {
    let undefined = limits_of(needs).find(|limit| meta.limit(limit) == 0 && meta.starts_per_min(limit) == 0);
    undefined.map_or(Ok(()), |limit| Err(undefined_limit(limit)))
}
