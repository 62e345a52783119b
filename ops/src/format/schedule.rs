//! A schedule as text.

use super::text;
use moso_client::schedules::{Missed, Overlap, ScheduleInfo};
use moso_client::{Command, StagedCommand};

pub fn state(schedule: &ScheduleInfo) -> &'static str {
    match (schedule.paused, &schedule.last_error) {
        (true, _) => "paused",
        _ if has_expired(schedule) => "expired",
        (false, Some(_)) => "failing",
        (false, None) => "active",
    }
}

pub fn has_expired(schedule: &ScheduleInfo) -> bool {
    schedule.rights_until_ms.is_some_and(|until_ms| until_ms <= text::now_ms())
}

/// The operator's rights that the schedule needs.
pub fn rights(schedule: &ScheduleInfo) -> Option<String> {
    let until = text::time(schedule.rights_until_ms?);
    Some(if has_expired(schedule) { "operator (expired)".to_owned() } else { format!("operator (until {until})") })
}

/// The next period, or 0 if there is none.
pub fn next_ms(schedule: &ScheduleInfo) -> u64 {
    schedule.next_ms.first().copied().unwrap_or(0)
}

/// The schedule's fields, a line each. `last_state` is the state of its last task.
pub fn details(schedule: &ScheduleInfo, last_state: Option<&str>) -> String {
    let last_task = schedule.last_task_id.zip(schedule.last_period_ms).map(|(id, period_ms)| {
        let state = last_state.map(|state| format!(" ({state})")).unwrap_or_default();
        format!("{id}{state}, for {}", text::time(period_ms))
    });
    let last_error = schedule.last_error.as_ref().zip(schedule.last_error_ms);
    let ScheduleInfo { fired_periods, skipped_periods, missed_periods, .. } = schedule;
    let (label, work) = work(schedule).unwrap_or_default();
    let fields = text::fields([
        ("schedule", &schedule.name),
        ("state", &state(schedule)),
        ("owner", &schedule.owner),
        ("group", &schedule.group),
        ("author", &schedule.author),
        ("rights", &rights(schedule).unwrap_or_default()),
        ("cron", &schedule.cron),
        ("time zone", &schedule.time_zone),
        ("overlap", &if schedule.overlap == Overlap::Skip { "skip" } else { "allow" }),
        ("missed", &if schedule.missed == Missed::Skip { "skip" } else { "run-once" }),
        ("expires after", &text::span_ms(schedule.expires_after_ms.unwrap_or(0))),
        ("queue", &schedule.queue),
        ("jobs", &schedule.jobs),
        (label, &work),
        ("created", &text::time(schedule.created_ms)),
        ("periods", &format!("{fired_periods} submitted, {skipped_periods} skipped, {missed_periods} missed")),
        ("last task", &last_task.unwrap_or_default()),
        ("last error", &last_error.map(|(error, ms)| format!("{}: {error}", text::time(ms))).unwrap_or_default()),
    ]);
    let next: Vec<String> = schedule.next_ms.iter().map(|ms| text::time(*ms)).collect();
    if next.is_empty() { fields } else { format!("{fields}\nnext runs:\n{}", next.join("\n")) }
}

/// What the jobs run, with a label.
fn work(schedule: &ScheduleInfo) -> Option<(&'static str, String)> {
    let (body_type, body) = schedule.body_type.as_deref().zip(schedule.body.as_deref())?;
    let command = match body_type {
        Command::BODY_TYPE => Command::decode(body).ok()?,
        _ if StagedCommand::is_body_type(body_type) => StagedCommand::decode(body_type, body).ok()?.command,
        _ => return Some(("job", format!("{body_type} {}", std::str::from_utf8(body).unwrap_or_default()))),
    };
    Some(("command", command.argv.iter().map(|word| text::quoted(word)).collect::<Vec<_>>().join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_shows_its_command_last_task_and_error() {
        let mut schedule = ScheduleInfo::default();
        (schedule.body_type, schedule.body) = (Some("command".into()), Some(Command::shell("echo a").encode()));
        (schedule.last_task_id, schedule.last_period_ms) = (Some(17), Some(1_000));
        (schedule.last_error, schedule.last_error_ms) = (Some("no such queue".into()), Some(2_000));
        let shown = details(&schedule, Some("done"));
        for part in ["failing", "sh -c 'echo a'", "17 (done), for 1970", "no such queue"] {
            assert!(shown.contains(part), "{part} in {shown}");
        }
        schedule.rights_until_ms = Some(3_000);
        assert_eq!((state(&schedule), rights(&schedule).as_deref()), ("expired", Some("operator (expired)")));
    }
}
