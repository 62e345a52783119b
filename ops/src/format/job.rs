//! A job as text and as JSON.

use super::text::{self, fields};
use super::worker;
use bytes::Bytes;
use moso_data::JobFiles;
use moso_proto::JobState;
use moso_proto::counts;
use moso_proto::pilot::error;
use moso_proto::step::Role;
use moso_proto::v1::{Attempt, ErrorPair, JobProgress, JobView, Needs, StatusChange};
use serde_json::{Value, json};

/// The job as JSON, with output and body as text instead of lists of numbers.
pub fn to_json(job: &JobView) -> Value {
    let lossy = |bytes: &Bytes| Value::from(String::from_utf8_lossy(bytes));
    let bare = JobView { output: Bytes::new(), body: Bytes::new(), details: Bytes::new(), ..job.clone() };
    let mut value = json!(bare);
    value["output"] = lossy(&job.output);
    value["body"] = lossy(&job.body);
    value["details"] = serde_json::from_slice(&job.details).unwrap_or_default();
    for (at, attempt) in job.attempts.iter().enumerate() {
        value["attempts"][at]["output"] = lossy(&attempt.output);
    }
    if !has_exit_code(job) {
        value["exit_code"] = Value::Null;
    }
    value
}

pub fn last_change(job: &JobView) -> u64 {
    let times = [job.ended_ms, job.started_ms, job.leased_ms, job.created_ms];
    times.into_iter().find(|ms| *ms > 0).unwrap_or(0)
}

/// Why a job is in its state: for a failure what its worker said, if anything.
pub fn reason(job: &JobView) -> String {
    let failed = job.state == JobState::Failed.name();
    match job.errors.first().filter(|error| (failed || job.reason.is_empty()) && !error.text.is_empty()) {
        Some(error) => error.text.clone(),
        None if job.reason.is_empty() => job.waits.clone(),
        None if job.waits.is_empty() => job.reason.clone(),
        None => format!("{}; {}", job.reason, job.waits),
    }
}

/// The job's fields, a line each.
pub fn details(job: &JobView) -> String {
    fields([
        ("job", &job.job_id),
        ("task", &job.task_id),
        (
            "step",
            &if job.step == Role::Merge.name() { format!("merge, index {}", job.index) } else { job.step.clone() },
        ),
        ("state", &job.state),
        ("reason", &job.reason),
        ("progress", &job.progress.as_ref().map(progress).unwrap_or_default()),
        ("held up", &job.waits),
        ("attempt", &format!("{} of {}", job.attempt, job.max_attempts)),
        ("version", &text::some(job.version.into())),
        ("queue", &job.queue),
        ("failed at", &job.avoids),
        ("input at", &job.near.join(", ")),
        ("owner", &job.owner),
        ("group", &job.group),
        ("share", &job.share),
        ("label", &job.label),
        ("priority", &job.priority),
        ("needs", &needs(job.needs.as_ref())),
        ("depends on", &list(&job.depends_on)),
        ("created", &text::time(job.created_ms)),
        ("ready", &text::time(job.ready_ms)),
        ("leased", &text::time(job.leased_ms)),
        ("started", &text::time(job.started_ms)),
        ("ended", &text::time(job.ended_ms)),
        ("heartbeat", &text::time(job.heartbeat_ms)),
        ("ran for", &ran_for(job)),
        ("CPU time", &text::span_ms(job.cpu_ms)),
        ("memory peak", &memory(job.memory_peak_kib)),
        ("disk peak", &memory(job.disk_peak_kib)),
        ("worker", &job.worker),
        ("log", &job.log_url),
        ("exit code", &if has_exit_code(job) { job.exit_code.to_string() } else { String::new() }),
    ])
}

/// The job's status log for display. The log records a returned attempt as `failed`, although the attempt itself is
/// `closed`, and it ends with the planned activation of a delayed job, which has not happened.
pub fn history(job: &JobView) -> Vec<StatusChange> {
    let mut rows = job.log.clone();
    if job.state != JobState::Activated.name() && job.ready_ms > job.leased_ms {
        rows.pop_if(|row| row.state == JobState::Activated.name());
    }
    // The last row of an ended job has the state of the job, not of an attempt.
    for row in rows.iter_mut().rev().skip(usize::from(job.ended_ms > 0)) {
        if row.state == JobState::Failed.name() && row.cause().returns_job() {
            row.state = JobState::Closed.name().to_owned();
        }
    }
    // An activation belongs to the attempt that follows it, but the log gives the latest one the previous number.
    let mut next_attempt = job.attempt + 1;
    for row in rows.iter_mut().rev() {
        if row.state == JobState::Sent.name() {
            next_attempt = row.attempt;
        } else if row.state == JobState::Activated.name() {
            row.attempt = next_attempt.min(row.attempt + 1);
        }
    }
    rows
}

/// A running job's progress, such as `3 of 8 (37%): resizing`.
pub fn progress(JobProgress { done, total, message }: &JobProgress) -> String {
    let amount = match (u128::from(*done) * 100).checked_div(u128::from(*total)) {
        Some(percent) => format!("{done} of {total} ({percent}%)"),
        None if *done == 0 && !message.is_empty() => return message.clone(),
        None => format!("{done} done"),
    };
    if message.is_empty() { amount } else { format!("{amount}: {message}") }
}

/// An error with its source and code.
pub fn error(source: &str, code: impl std::fmt::Display, text: &str) -> String {
    format!("{source} {code}: {text}").trim_end_matches(": ").trim().to_owned()
}

/// What an error's code usually means, if its text does not say that.
pub fn meaning(error: &ErrorPair) -> Option<&'static str> {
    Some(match (&*error.source, error.code) {
        ("exe", 126) => "A shell exits with 126 if a program is not executable: try `chmod +x`",
        ("exe", 127) => {
            "A shell exits with 127 if a program is not found: install it on the worker, or upload it \
         with `--send`"
        }
        ("exe", 132) => "132 is SIGILL: the program may be built for a newer processor",
        ("exe", 134) => "134 is SIGABRT: the program aborted, for example after a failed assertion",
        ("exe", 135) => "135 is SIGBUS: a mapped file may have been truncated, or its disk is full",
        ("exe", 137) => "137 is SIGKILL, which usually means out of memory: request more with `--memory`",
        ("exe", 139) => "139 is SIGSEGV: the program accessed invalid memory",
        ("worker", error::WALL_TIME) => "`moso retry TASK --wall-time TIME` gives the jobs more time",
        ("worker", error::OUT_OF_MEMORY) => "`moso retry TASK --memory SIZE` gives the jobs more memory",
        _ => return None,
    })
}

/// A job's parameters on one line.
pub fn parameters(row: &[(String, String)]) -> String {
    row.iter().map(|(name, value)| format!("{name}={}", text::quoted(value))).collect::<Vec<_>>().join(" ")
}

/// What a job is given and what it writes, each with a label. `inputs_max`: how many inputs are named.
pub fn files(files: &JobFiles, inputs_max: usize) -> Vec<(&'static str, String)> {
    let mut lines =
        Vec::from_iter((!files.parameters.is_empty()).then(|| ("parameters", parameters(&files.parameters))));
    let inputs = files.inputs.iter().take(inputs_max);
    lines.extend(inputs.map(|input| ("reads", format!("{} ({})", input.path, text::bytes(input.bytes)))));
    let more = files.inputs.len().saturating_sub(inputs_max) as u64;
    lines.extend((more > 0).then(|| ("reads", text::counted(more, "more file"))));
    lines.extend(files.output.iter().chain(&files.extra_outputs).map(|output| ("writes", output.to_string())));
    for (stream, file) in [("stdout", &files.stdout), ("stderr", &files.stderr)] {
        lines.extend(file.iter().map(|file| (stream, file.display().to_string())));
    }
    lines
}

/// How an attempt ended: its errors, or else the reason for its state.
pub fn outcome(attempt: &Attempt) -> String {
    let errors: Vec<_> = attempt.errors.iter().map(|pair| error(&pair.source, pair.code, &pair.text)).collect();
    let why = if errors.is_empty() { attempt.reason.clone() } else { errors.join("; ") };
    let late = if attempt.late { "(reported after the attempt was considered lost)" } else { "" };
    let parts = [why.as_str(), late, if attempt.counted { "" } else { "(not counted)" }];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Whether a browser can open the address of a log. Workers may report any text as that.
pub fn is_web(url: &str) -> bool {
    url.starts_with("https://") || url.starts_with("http://")
}

fn ran_for(job: &JobView) -> String {
    let has_run = job.ended_ms > 0 || job.state == JobState::Running.name();
    match has_run {
        true => text::between_ms(job.started_ms, job.ended_ms),
        false => String::new(),
    }
}

/// Whether the job's command was started. 0 of a failed job means that it was not.
fn has_exit_code(job: &JobView) -> bool {
    job.state == JobState::Finished.name() || job.exit_code != 0
}

pub fn memory(kib: u64) -> String {
    match kib {
        0 => String::new(),
        kib => text::bytes(kib.saturating_mul(1024)),
    }
}

fn list(ids: &[u64]) -> String {
    let ids: Vec<_> = ids.iter().map(u64::to_string).collect();
    ids.join(", ")
}

pub fn needs(needs: Option<&Needs>) -> String {
    let Some(needs) = needs else {
        return String::new();
    };
    let tags: Vec<&str> = needs.tags.iter().map(String::as_str).filter(|tag| counts::of_tag(tag).is_none()).collect();
    let number = |value: u32, unit: &str| (value > 0).then(|| format!("{value} {unit}"));
    let wall_time = text::span_ms(u64::from(needs.wall_time_s) * 1_000);
    [
        (needs.cores > 0).then(|| text::cores(needs.cores)),
        Some(worker::counted(&counts::of_tags(&needs.tags))).filter(|text| !text.is_empty()),
        number(needs.memory_mib, "MiB memory"),
        number(needs.disk_mib, "MiB disk"),
        (!wall_time.is_empty()).then_some(wall_time),
        (needs.expected_s > 0).then(|| format!("about {}", text::span_ms(u64::from(needs.expected_s) * 1_000))),
        (!needs.resource_type.is_empty()).then(|| needs.resource_type.clone()),
        (!tags.is_empty()).then(|| format!("tags {}", tags.join(" "))),
    ]
    .into_iter()
    .flatten()
    .collect::<Vec<_>>()
    .join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::v1::JobCause;

    #[test]
    fn the_history_has_no_false_failures_or_future_events() {
        let shown = |state: &str, cause: JobCause| {
            let log = vec![
                StatusChange { state: "failed".into(), cause: cause.into(), ..StatusChange::default() },
                StatusChange { state: "activated".into(), time_ms: 9, ..StatusChange::default() },
            ];
            let job = JobView { state: state.into(), leased_ms: 1, ready_ms: 9, log, ..JobView::default() };
            history(&job).into_iter().map(|row| row.state).collect::<Vec<_>>()
        };
        assert_eq!(shown("defined", JobCause::Postponed), ["closed"]);
        assert_eq!(shown("activated", JobCause::Released), ["closed", "activated"]);
        assert_eq!(shown("defined", JobCause::LostHeartbeat), ["failed"]);
    }

    #[test]
    fn an_activation_has_the_number_of_the_attempt_that_follows() {
        let log = [("defined", 0), ("activated", 1), ("sent", 1), ("failed", 1), ("activated", 1), ("sent", 2)]
            .map(|(state, attempt)| StatusChange { state: state.into(), attempt, ..StatusChange::default() });
        let shown = |state: &str, attempt: u32, rows: usize| {
            let job = JobView { state: state.into(), attempt, log: log[..rows].to_vec(), ..JobView::default() };
            history(&job).into_iter().map(|row| row.attempt).collect::<Vec<_>>()
        };
        assert_eq!(shown("activated", 1, 5), [0, 1, 1, 1, 2]);
        assert_eq!(shown("sent", 2, 6), [0, 1, 1, 1, 2, 2]);
    }

    #[test]
    fn progress_shows_only_what_is_known() {
        let shown = |done, total, message: &str| progress(&JobProgress { done, total, message: message.into() });
        assert_eq!(shown(3, 8, "resizing"), "3 of 8 (37%): resizing");
        assert_eq!(shown(3, 0, ""), "3 done");
        assert_eq!(shown(0, 0, "loading"), "loading");
        assert!(shown(u64::MAX, u64::MAX, "").ends_with("(100%)"));
    }
}
