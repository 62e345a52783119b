//! Converts jobs and tasks, live or archived, to the API's messages.

pub mod attempts;

pub use moso_queue::leader::task_views::{ended_task, live_task};

use bytes::Bytes;
use moso_proto::{JobState, ShardId, v1};
use moso_queue::base::codec::{Get, Put};
use moso_queue::leader::task_views::{queue_name, share_name};
use moso_queue::meta::MetaView;
use moso_queue::records::class::ClassKey;
use moso_queue::records::effect::Change;
use moso_queue::records::job::{ClassKeyRef, EndedJob, Job, Reason, Report, StepOf, Used};
use moso_queue::records::task::Task;
use moso_queue::{Error, Machine};

/// Encodes a row of the status log for the store.
pub fn encode_change(change: &Change) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    out.put_u64(change.time_ms);
    out.put_u32(change.attempt);
    out.put_u8(change.state as u8);
    out.put_u8(change.reason as u8);
    out.put_str(&change.who);
    out.put_str(&change.text);
    out
}

/// Decodes a stored row.
pub fn decode_change(seq: u64, bytes: Bytes) -> Result<Change, Error> {
    let mut get = Get::new(bytes, "status-log row");
    let (time_ms, attempt) = (get.u64()?, get.u32()?);
    let state = JobState::from_number(get.u8()?).ok_or_else(|| get.damaged())?;
    let reason = Reason::from_number(get.u8()?).ok_or_else(|| get.damaged())?;
    let (who, text) = (get.str()?, get.str()?);
    get.end()?;
    Ok(Change { seq, time_ms, state, attempt, who, reason, text })
}

pub fn needs(class: &ClassKey) -> v1::Needs {
    v1::Needs {
        cores: class.cores,
        memory_mib: class.memory_mib,
        disk_mib: class.disk_mib,
        wall_time_s: class.wall_time_s,
        expected_s: class.expected_s,
        resource_type: class.resource_type.to_string(),
        tags: class.tags.iter().map(|t| t.to_string()).collect(),
    }
}

fn reason_text(job: &Job) -> String {
    match (job.reason, job.kill) {
        (Reason::Held, 0) if job.state.is_leased() => "held if this attempt fails".to_owned(),
        (Reason::TaskDone, 0) if job.state.is_leased() => "not tried again if this attempt fails".to_owned(),
        (reason, 0) => reason.text().to_owned(),
        (Reason::None, code) => format!("being killed with code {code}"),
        (reason, code) => format!("{}, kill code {code}", reason.text()),
    }
}

fn base(shard: ShardId, job: &Job, step: Option<StepOf>, class: &ClassKey, meta: &MetaView) -> v1::JobView {
    v1::JobView {
        job_id: shard.id(job.seq),
        task_id: shard.id(step.map_or(job.task, |step| step.workflow)),
        step: step.map(|step| step.role.name().into()).unwrap_or_default(),
        index: job.seq.saturating_sub(job.task + 1) as u32,
        state: job.reported_state().name().into(),
        reason: reason_text(job),
        cause: job.reason.cause().into(),
        kill_code: job.kill.into(),
        attempt: job.attempt,
        max_attempts: job.last_attempt,
        queue: queue_name(meta, class.queue),
        owner: class.owner.to_string(),
        group: class.group.to_string(),
        share: share_name(meta, class.share),
        label: class.label.to_string(),
        priority: job.priority,
        needs: Some(needs(class)),
        ready_ms: if job.state == JobState::Waiting { 0 } else { job.ready_ms },
        leased_ms: job.leased_ms,
        started_ms: job.started_ms,
        session: job.session,
        avoids: if class.avoid == 0 { String::new() } else { queue_name(meta, class.avoid) },
        near: class.storages().map(str::to_owned).collect(),
        ..v1::JobView::default()
    }
}

pub fn live_job(machine: &Machine, job: &Job, meta: &MetaView) -> v1::JobView {
    let shard = machine.shard();
    let class = &machine.classes().get(job.class).key;
    let step = machine.task(job.task).and_then(|task| step_of(&task, machine.number_of(&task)));
    let mut view = base(shard, job, step, class, meta);
    if job.state.is_leased() {
        view.worker = machine.worker(job.session).to_owned();
        let progress = machine.progress(job).unwrap_or_default();
        Used { cpu_ms: view.cpu_ms, memory_peak_kib: view.memory_peak_kib } = progress.used;
        view.waits = machine.jobs().waits(job).to_owned();
        let work = machine.jobs().work_done(job).cloned();
        view.progress = work.map(|work| v1::JobProgress { done: work.done, total: work.total, message: work.message });
    } else if let Some(setbacks) = machine.setbacks(job.seq).filter(|setbacks| !setbacks.obstacle.is_empty()) {
        view.waits = format!("its last worker could not start it: {}", setbacks.obstacle);
    }
    if let Some(task) = machine.task(job.task) {
        view.created_ms = task.created_ms;
        view.body_type = task.body_type.to_string();
        if let (Some(deps), Some(position)) = (task.deps(), task.position(job.seq)) {
            view.depends_on = deps.parents(position).map(|p| shard.id(task.first() + u64::from(p))).collect();
        }
    }
    view
}

fn step_of(task: &Task, workflow: u64) -> Option<StepOf> {
    task.role.map(|role| StepOf { workflow, role })
}

/// An array job without a record, in a live task.
pub fn live_unmade_job(machine: &Machine, task: &Task, seq: u64, meta: &MetaView) -> v1::JobView {
    unmade_job(machine.shard(), (machine.number_of(task), task), &machine.classes().get(task.class).key, seq, meta)
}

/// An array job without a record. `number`: that of its whole task.
pub fn unmade_job(
    shard: ShardId,
    (number, task): (u64, &Task),
    class: &ClassKeyRef,
    seq: u64,
    meta: &MetaView,
) -> v1::JobView {
    let class = &task.key_at((seq - task.first()) as u32, class);
    v1::JobView {
        created_ms: task.created_ms,
        ended_ms: task.rest_end_of((seq - task.first()) as u32).map_or(0, |end| end.time_ms),
        body_type: task.body_type.to_string(),
        ..base(shard, &task.unmade(seq), step_of(task, number), class, meta)
    }
}

pub fn ended_job(shard: ShardId, ended: &EndedJob, meta: &MetaView) -> v1::JobView {
    let mut view = base(shard, &ended.job, ended.step, &ended.key, meta);
    view.created_ms = ended.created_ms;
    if *ended.key.body_type != *ClassKey::UNTYPED {
        view.body_type = ended.key.body_type.to_string();
    }
    view.ended_ms = ended.ended_ms;
    view.worker = ended.worker.to_string();
    let Report { exit_code, errors, cpu_ms, memory_peak_kib, disk_peak_kib, started_ms, details, output: _, value: _ } =
        &ended.report;
    view.exit_code = *exit_code;
    view.errors = errors
        .iter()
        .map(|(source, code, text)| v1::ErrorPair { source: source.to_string(), code: *code, text: text.to_string() })
        .collect();
    view.output = ended.report.printed_and_returned().0;
    view.details = details.clone();
    view.cpu_ms = *cpu_ms;
    view.memory_peak_kib = *memory_peak_kib;
    view.disk_peak_kib = *disk_peak_kib;
    // A heartbeat may have reported the start late. Prefer the worker's own time if it is plausible.
    if view.started_ms == 0 || (view.leased_ms..=view.ended_ms).contains(started_ms) {
        view.started_ms = *started_ms;
    }
    view
}

/// The job's status log: stored rows, and the latest ones, which follow from its record.
pub fn status_log(view: &v1::JobView, stored: &[Change]) -> Vec<v1::StatusChange> {
    // Rows with the same time are ordered by attempt. Odd keys sort between attempts.
    let mut rows: Vec<(u32, v1::StatusChange)> = stored
        .iter()
        .map(|c| {
            let text = if *c.text == *c.reason.text() { "" } else { &c.text };
            let row = v1::StatusChange {
                time_ms: c.time_ms,
                state: c.state.name().into(),
                attempt: c.attempt,
                who: c.who.to_string(),
                cause: c.reason.cause().into(),
                reason: [c.reason.text(), text].into_iter().filter(|t| !t.is_empty()).collect::<Vec<_>>().join(": "),
            };
            (2 * c.attempt, row)
        })
        .collect();
    let mut row = |order: u32, time_ms: u64, state: &str, who: &str, (cause, reason): (i32, &str)| {
        let attempt = order / 2;
        let known = rows.iter().any(|(_, r)| r.state == state && r.attempt == attempt && r.time_ms == time_ms);
        if time_ms > 0 && !known {
            let (state, who, reason) = (state.into(), who.into(), reason.into());
            rows.push((order, v1::StatusChange { time_ms, state, attempt, who, reason, cause }));
        }
    };
    let plain = (v1::JobCause::None.into(), "");
    row(0, view.created_ms, "defined", &view.owner, plain);
    let before = view.attempt.saturating_sub(u32::from(view.leased_ms >= view.ready_ms && view.leased_ms > 0));
    if view.leased_ms > 0 || view.state == "activated" {
        row(2 * before + 1, view.ready_ms, "activated", "moso", plain);
    }
    let latest = 2 * view.attempt;
    if view.leased_ms >= view.ready_ms {
        row(latest, view.leased_ms, "sent", &view.worker, plain);
        // This time comes from the worker, whose clock may differ.
        let end = if view.ended_ms > 0 { view.ended_ms } else { u64::MAX };
        let started = if view.started_ms > 0 { view.started_ms.max(view.leased_ms).min(end) } else { 0 };
        row(latest, started, "running", &view.worker, plain);
    }
    if view.ended_ms > 0 {
        let who = if view.state == "finished" || view.state == "failed" { view.worker.as_str() } else { "moso" };
        row(latest + 1, view.ended_ms, &view.state, who, (view.cause, &view.reason));
    }
    rows.sort_by_key(|(order, row)| (row.time_ms, *order));
    rows.into_iter().map(|(_, row)| row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_row_comes_back() {
        let change = Change {
            seq: 7,
            time_ms: 123,
            state: JobState::Throttled,
            attempt: 2,
            who: "ann".into(),
            reason: Reason::Held,
            text: "looks wrong".into(),
        };
        assert_eq!(decode_change(7, encode_change(&change).into()), Ok(change));
        assert!(decode_change(7, Bytes::from_static(b"short")).is_err());
    }

    #[test]
    fn the_log_of_a_plain_job_is_put_together_from_its_record() {
        let view = v1::JobView {
            state: "finished".into(),
            attempt: 1,
            owner: "ann".into(),
            worker: "w1".into(),
            created_ms: 10,
            ready_ms: 10,
            leased_ms: 20,
            started_ms: 21,
            ended_ms: 30,
            ..Default::default()
        };
        let states: Vec<(u64, String)> = status_log(&view, &[]).into_iter().map(|r| (r.time_ms, r.state)).collect();
        let expected = [(10, "defined"), (10, "activated"), (20, "sent"), (21, "running"), (30, "finished")];
        // Attempt 1 was activated before any lease, so that row has attempt 0.
        assert_eq!(states, expected.map(|(t, s)| (t, s.to_owned())));
    }

    #[test]
    fn rows_of_one_moment_are_in_the_order_of_events() {
        let change = |state, reason: Reason, text: &str| Change {
            seq: 7,
            time_ms: 50,
            state,
            attempt: 1,
            who: "w1".into(),
            reason,
            text: text.into(),
        };
        let stored = [
            change(JobState::Sent, Reason::None, ""),
            change(JobState::Failed, Reason::LostHeartbeat, "lost heartbeat"),
        ];
        let view = v1::JobView { state: "activated".into(), attempt: 1, ready_ms: 50, ..Default::default() };
        let log: Vec<_> = status_log(&view, &stored).into_iter().map(|row| (row.state, row.reason)).collect();
        assert_eq!(
            log,
            [("sent", ""), ("failed", "lost heartbeat"), ("activated", "")].map(|(s, r)| (s.into(), r.into()))
        );
    }
}
