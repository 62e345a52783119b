//! Checks the declaration of a schedule, and turns its template into the submission for a period.

use super::calendar::{Calendar, period_label};
use crate::base::limits::NAME_BYTES_MAX;
use crate::leader::admission::{Facts, Rejection, TaskExtras, admit, admit_task, check, stored};
use crate::leader::rights::Principal;
use crate::meta::MetaView;
use crate::records::schedule::{Author, Definition, Operator, Schedule, ScheduleKey, TEMPLATE_BYTES_MAX};
use crate::{Command, Fault};
use moso_proto::{Code, v1};

/// Maximum length of a schedule's name, bytes. People type it, and it is part of its tasks' names.
const SCHEDULE_NAME_BYTES_MAX: usize = 64;
/// Maximum length of a template's name, bytes, which leaves room for the period.
const TASK_NAME_BYTES_MAX: usize = NAME_BYTES_MAX - "-20270101T000000Z".len();

/// Checks what is specific to schedules. The caller must also admit a [task](task_for), which checks the rights.
pub fn define(spec: v1::ScheduleSpec, who: &Principal, now_ms: u64) -> Result<(ScheduleKey, Definition), Fault> {
    let invalid = |text: String| Fault::new(Code::Invalid, text);
    let name = check::name("the schedule's name", &spec.name)?;
    if !(1..=SCHEDULE_NAME_BYTES_MAX).contains(&name.len()) {
        let bytes = name.len();
        return Err(invalid(format!("a schedule's name must have 1 to {SCHEDULE_NAME_BYTES_MAX} bytes, not {bytes}")));
    }
    let cron = spec.cron.split_whitespace().take(NAME_BYTES_MAX).collect::<Vec<_>>().join(" ").to_lowercase();
    let calendar = Calendar::parse(check::name("cron", &cron)?, check::name("time_zone", &spec.time_zone)?)?;
    if calendar.next_ms(now_ms).is_none() {
        return Err(invalid(format!("the cron expression {cron:?} never matches: check its day and month")));
    }
    let unknown = |field: &str, value: i32| invalid(format!("{value} is not a known value of {field}"));
    let overlap = v1::OverlapPolicy::try_from(spec.overlap).map_err(|_| unknown("overlap", spec.overlap))?;
    let missed = v1::MissedPolicy::try_from(spec.missed).map_err(|_| unknown("missed", spec.missed))?;
    let work = spec.task.as_ref().ok_or_else(check::no_task)?;
    let (task, template) = (work.task.as_ref().ok_or_else(check::no_task)?, stored::encode(work));
    check_template(work, task, template.len())?;
    let token_issued_s = (who.expires_s > 0).then_some(who.issued_s);
    let operator = match who.operator {
        false => Operator::NotNeeded,
        true if who.is_anyone() => Operator::Undated,
        true => Operator::Until(who.roles_until_s().saturating_mul(1_000)),
    };
    let definition = Definition {
        cron: cron.into(),
        time_zone: calendar.zone_name().into(),
        allows_overlap: overlap == v1::OverlapPolicy::Allow,
        skips_missed: missed == v1::MissedPolicy::Skip,
        expires_after_ms: spec.expires_after_ms,
        author: Author { user: who.user.clone(), operator, token_issued_s },
        template: template.into(),
        group: task.group.as_str().into(),
        queue: task.queue.as_str().into(),
        jobs: work.array.max(work.jobs.len() as u32),
        files: work.steps.iter().flat_map(|steps| &steps.files).map(|name| name.as_str().into()).collect(),
    };
    Ok((ScheduleKey::new(if task.owner.is_empty() { &who.user } else { &task.owner }, name), definition))
}

fn check_template(work: &v1::SubmitRequest, task: &v1::TaskSpec, bytes: usize) -> Result<(), Fault> {
    let steps = work.steps.as_deref();
    let single_use = [
        ("a submission ID", !work.submission_id.is_empty()),
        ("a key", steps.is_some_and(|steps| !steps.key.is_empty())),
        ("a unique key", work.unless_waiting || !task.unique_key.is_empty()),
        ("a trace context", task.trace_context.is_some()),
        ("a parent task", steps.is_some_and(|steps| steps.parent.is_some())),
        ("a watch for new files", steps.is_some_and(|steps| steps.watch.is_some())),
        ("tasks to wait for", work.plan.as_ref().is_some_and(|plan| !plan.after.is_empty())),
        ("a start time", task.not_before_ms > 0),
        ("a fixed expiry date", task.expires_at_ms > 0),
    ];
    if let Some((what, _)) = single_use.into_iter().find(|(_, is_set)| *is_set) {
        let text = format!("a schedule's task cannot have {what}, because it is submitted many times");
        return Err(Fault::new(Code::Invalid, text));
    }
    let sizes = [
        ("task", bytes, TEMPLATE_BYTES_MAX, "move large data into a file"),
        ("task name", task.name.len(), TASK_NAME_BYTES_MAX, "shorten it"),
    ];
    sizes.into_iter().find(|(_, bytes, max, _)| bytes > max).map_or(Ok(()), |(what, bytes, max, advice)| {
        let text = format!("the schedule's {what} has {bytes} bytes, but at most {max} are allowed: {advice}");
        Err(Fault::new(Code::TooLarge, text))
    })
}

/// The submission for a period.
pub fn task_for(
    key: &ScheduleKey,
    definition: &Definition,
    period_ms: u64,
    now_ms: u64,
    id: [u8; 16],
) -> Result<v1::SubmitRequest, Fault> {
    let mut submission = stored::decode(definition.template.clone())
        .map_err(|error| Fault::new(Code::Internal, format!("the schedule's task cannot be read: {error}")))?;
    submission.submission_id = id.to_vec().into();
    let task = submission.task.get_or_insert_default();
    let name: &str = if task.name.is_empty() { &key.name } else { &task.name };
    task.name = format!("{name}-{}", period_label(period_ms));
    if definition.expires_after_ms > 0 {
        task.expires_at_ms = now_ms.saturating_add(definition.expires_after_ms);
    }
    Ok(submission)
}

/// The caller on whose behalf a schedule submits. It outlasts the expiry of their token, but not a lock or revocation.
/// An operator's rights end with their credentials, because nothing else tells the cluster that the role was withdrawn.
pub fn submitter(schedule: &Schedule, meta: &MetaView, now_ms: u64) -> Result<Principal, Fault> {
    let Definition { author, group, .. } = &schedule.definition;
    let users = [&author.user, &schedule.key.owner];
    if let Some(user) = users.into_iter().find(|user| !user.is_empty() && meta.user(user).locked) {
        return Err(Fault::new(
            Code::Forbidden,
            format!("user {user} is locked out: unlock them, or create the schedule again as another user"),
        ));
    }
    let user = author.user.clone();
    if author.token_issued_s.is_some_and(|issued_s| issued_s < meta.user(&user).tokens_from_s) {
        let text = format!(
            "the token with which user {user} created the schedule was revoked: run `moso schedule renew {}`",
            schedule.key.name
        );
        return Err(Fault::new(Code::Forbidden, text));
    }
    let until_ms = schedule.operator_until_ms();
    if until_ms.is_some_and(|until_ms| until_ms <= now_ms) {
        let text =
            format!("the task needs the operator rights of {user}, which have expired: {}", renewal(&schedule.key));
        return Err(Fault::new(Code::Forbidden, text));
    }
    let operator = until_ms.is_some() || user.is_empty() && author.operator == Operator::Undated;
    // Groups come from credentials, so they could be checked only when the schedule was declared.
    let groups = [(**group).into()].into();
    Ok(Principal { user, groups, submitter: true, operator, ..Principal::default() })
}

pub(super) fn renewal(ScheduleKey { owner, name }: &ScheduleKey) -> String {
    format!("ask an operator to run `moso schedule renew {name} --owner {owner}`")
}

/// Admits a schedule's task, as a plain task if it needs no more.
pub fn admit_scheduled(task: v1::SubmitRequest, facts: Facts<'_>) -> Result<Command, Rejection> {
    Ok(match task.used_steps() {
        None => Command::Submit(Box::new(admit(task, facts)?)),
        Some(_) => Command::SubmitWorkflow(Box::new(admit_task(task, TaskExtras::default(), None, facts)?.command)),
    })
}
