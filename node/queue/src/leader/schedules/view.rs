//! Shows a schedule to a caller.

use super::calendar::Calendar;
use crate::leader::admission::stored;
use crate::leader::rights::Principal;
use crate::records::schedule::Schedule;
use bytes::Bytes;
use moso_proto::{ShardId, v1};

/// The view with the next `periods` periods, without what the caller may not see.
pub fn view(schedule: &Schedule, shard: ShardId, who: &Principal, now_ms: u64, periods: usize) -> v1::ScheduleView {
    let Schedule { key, definition, .. } = schedule;
    let calendar = Calendar::parse(&definition.cron, &definition.time_zone).ok().filter(|_| !schedule.paused);
    let next =
        calendar.iter().flat_map(|calendar| calendar.open_periods(now_ms.max(schedule.after_ms), &schedule.fired));
    let next_ms = next.take(periods).collect();
    let is_shown = who.may_read(&key.owner, &definition.group) && !definition.template.is_empty();
    let mut task = is_shown.then(|| stored::decode(definition.template.clone()).ok()).flatten();
    task.iter_mut().flat_map(bodies).for_each(|body| who.redact_body(&key.owner, body));
    let mut error = schedule.error.clone();
    // The address of a webhook is often a secret, and an error may quote it or the name of a file.
    if !who.may_steer(&key.owner, &definition.group) {
        task.iter_mut().flat_map(|task| &mut task.steps).for_each(|steps| steps.notify.clear());
        error = error.map(|(time_ms, _)| (time_ms, "the task was refused; its owner can see why".into()));
    }
    let (last_error_ms, last_error) = error.unwrap_or_default();
    let overlap = if definition.allows_overlap { v1::OverlapPolicy::Allow } else { v1::OverlapPolicy::Skip };
    let missed = if definition.skips_missed { v1::MissedPolicy::Skip } else { v1::MissedPolicy::RunOnce };
    v1::ScheduleView {
        owner: key.owner.to_string(),
        name: key.name.to_string(),
        cron: definition.cron.to_string(),
        time_zone: definition.time_zone.to_string(),
        overlap: overlap.into(),
        missed: missed.into(),
        paused: schedule.paused,
        group: definition.group.to_string(),
        queue: definition.queue.to_string(),
        jobs: definition.jobs,
        created_ms: schedule.version.created_ms,
        next_ms,
        last_task_id: if schedule.last_task == 0 { 0 } else { shard.id(schedule.last_task) },
        last_period_ms: schedule.last_period_ms,
        fired_periods: schedule.fired_periods,
        skipped_periods: schedule.skipped_periods,
        missed_periods: schedule.missed_periods,
        last_error: last_error.into(),
        last_error_ms,
        task,
        expires_after_ms: definition.expires_after_ms,
        rights_until_ms: schedule.operator_until_ms().unwrap_or(0),
        author: definition.author.user.to_string(),
    }
}

fn bodies(task: &mut v1::SubmitRequest) -> impl Iterator<Item = &mut Bytes> {
    let work = task.task.iter_mut().map(|task| &mut task.body).chain(task.jobs.iter_mut().map(|job| &mut job.body));
    let steps = task.steps.as_deref_mut().into_iter().flat_map(|v1::Steps { build, merge, close, .. }| {
        [build.as_mut(), merge.as_mut().and_then(|merge| merge.step.as_mut()), close.as_mut()]
    });
    work.chain(steps.flatten().map(|step| &mut step.body))
}
