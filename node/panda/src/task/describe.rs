//! A job as PanDA's clients see it: its specification, updated with what the shard and the pilot say.

use crate::http::time;
use crate::job::body::Body;
use crate::job::fields;
use crate::job::report;
use crate::job::spec::{BODY_TYPE, Spec};
use crate::service::{Call, PandaService};
use crate::task::feed::Purpose;
use moso_proto::v1::{Attempt, ErrorPair, JobCause, JobView};
use moso_proto::{Code, JobId};
use moso_queue::Fault;
use moso_queue::leader::rights::redact;
use serde_json::{Map, Value, json};
use std::sync::LazyLock;

/// Fields of a job, and their names in the pilot's report: the same in snake case, with three exceptions.
static MEASURES: LazyLock<Vec<(&str, String)>> = LazyLock::new(|| {
    let others =
        [("modificationHost", "node"), ("cpuConversion", "cpu_conversion_factor"), ("actualCoreCount", "core_count")];
    let same = "pilotID schedulerID batchID cpuConsumptionTime cpuConsumptionUnit cpu_architecture_level pilotTiming \
        jobMetrics jobSubStatus nEvents nInputFiles maxRSS maxVMEM maxSWAP maxPSS avgRSS avgVMEM avgSWAP avgPSS \
        totRCHAR totWCHAR totRBYTES totWBYTES rateRCHAR rateWCHAR rateRBYTES rateWBYTES diskIO";
    let others = others.map(|(name, reported)| (name, reported.to_owned()));
    same.split(' ').map(|name| (name, report::snake(name))).chain(others).collect()
});

/// Sources of errors, by PanDA's name and by the report's.
const SOURCES: [(&str, &str); 7] = [
    ("pilot", "pilot"),
    ("exe", "exe"),
    ("sup", "sup"),
    ("ddm", "ddm"),
    ("brokerage", "brokerage"),
    ("jobDispatcher", "job_dispatcher"),
    ("taskBuffer", "task_buffer"),
];

/// Describes a job. `debug`: its debug command, and the output.
pub fn row(view: &JobView, spec: Option<Spec>, debug: Option<(String, String)>) -> Value {
    let spec = spec.unwrap_or_default();
    let mut row: Map<String, Value> = fields::JOB.iter().map(|name| ((*name).to_owned(), Value::Null)).collect();
    row.extend(spec.iter().filter(|(name, _)| *name != "Files").map(|(name, value)| (name.clone(), value.clone())));
    let report = report::of_job(view);
    for (name, reported) in MEASURES.iter() {
        if let Some(value) = report.get(reported) {
            row.insert((*name).to_owned(), value.clone());
        }
    }
    if !view.log_url.is_empty() && !report.contains_key("pilot_id") {
        row.insert("pilotID".into(), view.log_url.clone().into());
    }
    if view.cpu_ms > 0 && !report.contains_key("cpu_consumption_time") {
        row.insert("cpuConsumptionTime".into(), (view.cpu_ms / 1_000).into());
    }
    if report.is_empty() && view.memory_peak_kib > 0 {
        row.insert("maxPSS".into(), view.memory_peak_kib.into());
    }
    if let Some((_, stdout)) = &debug {
        row.insert("debugOutput".into(), stdout.clone().into());
    }
    set_known(view, &mut row, debug.map(|(command, _)| command));
    set_place(view, &mut row);
    if view.ended_ms > 0 {
        for (name, _) in SOURCES {
            row.insert(format!("{name}ErrorCode"), 0.into());
        }
        // PanDA returns this field as a string.
        row.insert("transExitCode".into(), view.exit_code.to_string().into());
    }
    if let Some(code) = task_buffer_code(view) {
        row.insert("taskBufferErrorCode".into(), code.into());
        row.insert("taskBufferErrorDiag".into(), view.reason.clone().into());
    }
    set_errors(&view.errors, &mut row);
    row.insert("attempts".into(), view.attempts.iter().map(attempt).collect());
    if let Some(metadata) = report.get("meta_data") {
        let text = metadata.as_str().map_or_else(|| metadata.to_string(), str::to_owned);
        row.insert("metadata".into(), text.into());
    }
    row.insert("Files".into(), files(&spec, &report).into());
    row.into()
}

/// Why a job failed, in one line.
pub fn failure(view: &JobView) -> String {
    let errors = view.errors.iter().map(|error| format!("{} {}: {}", error.source, error.code, error.text));
    errors.reduce(|first, second| format!("{first}; {second}")).unwrap_or_else(|| match view.exit_code {
        0 => view.reason.clone(),
        code => format!("exit code {code}"),
    })
}

fn set_errors(errors: &[ErrorPair], row: &mut Map<String, Value>) {
    // PanDA has one error for each source, and the first is the most telling.
    for error in errors.iter().rev() {
        let name = SOURCES.iter().find(|(name, reported)| error.source == *reported || error.source == *name);
        if let Some((name, _)) = name {
            row.insert(format!("{name}ErrorCode"), error.code.into());
            row.insert(format!("{name}ErrorDiag"), error.text.clone().into());
        }
    }
}

/// An attempt, with the names of a job's fields: in PanDA, each is a job of its own.
fn attempt(attempt: &Attempt) -> Value {
    let mut row = Map::new();
    set_errors(&attempt.errors, &mut row);
    let fields = [
        ("attemptNr", json!(attempt.number)),
        ("jobStatus", json!(attempt.state)),
        ("computingSite", json!(attempt.queue)),
        ("modificationHost", json!(attempt.machine)),
        ("startTime", time::value(attempt.started_ms.max(attempt.leased_ms))),
        ("endTime", time::value(attempt.ended_ms)),
        ("transExitCode", json!((attempt.ended_ms > 0).then(|| attempt.exit_code.to_string()))),
        ("cpuConsumptionTime", json!(attempt.cpu_ms / 1_000)),
        ("maxPSS", json!(attempt.memory_peak_kib)),
        ("pilotID", json!(attempt.log_url)),
    ];
    row.extend(fields.map(|(name, value)| (name.to_owned(), value)));
    row.into()
}

/// Sets the fields that the job's shard knows best.
fn set_known(view: &JobView, row: &mut Map<String, Value>, debug: Option<String>) {
    let needs = view.needs.clone().unwrap_or_default();
    let changed = [view.ended_ms, view.started_ms, view.leased_ms, view.created_ms].into_iter().find(|&ms| ms > 0);
    let mut set = |name: &str, value: Value| drop(row.insert(name.to_owned(), value));
    let killed = view.ended_ms == 0 && is_to_be_killed(view);
    let command = if killed { Some("tobekilled".to_owned()) } else { debug };
    set("PandaID", view.job_id.into());
    set("jobStatus", view.state.clone().into());
    set("computingSite", view.queue.clone().into());
    set("prodUserName", view.owner.clone().into());
    set("currentPriority", view.priority.into());
    set("attemptNr", view.attempt.into());
    set("maxAttempt", view.max_attempts.into());
    set("creationTime", time::value(view.created_ms));
    set("modificationTime", time::value(changed.unwrap_or(0).max(view.heartbeat_ms)));
    set("stateChangeTime", time::value(changed.unwrap_or(0)));
    set("startTime", time::value(if view.started_ms > 0 { view.started_ms } else { view.leased_ms }));
    set("endTime", time::value(view.ended_ms));
    set("commandToPilot", command.into());
    set("gshare", view.share.clone().into());
    set("coreCount", needs.cores.max(1).into());
    set("minRamCount", needs.memory_mib.into());
    set("maxDiskCount", needs.disk_mib.into());
    if !needs.resource_type.is_empty() {
        set("resource_type", needs.resource_type.into());
    }
    if !view.group.is_empty() {
        set("workingGroup", view.group.clone().into());
    }
    for name in ["maxCpuCount", "relocationFlag"] {
        if row.get(name).is_none_or(Value::is_null) {
            row.insert(name.to_owned(), 0.into());
        }
    }
    for (name, value) in [("prodUserID", &view.owner), ("prodSourceLabel", &view.label)] {
        if row.get(name).is_none_or(Value::is_null) {
            row.insert(name.to_owned(), value.clone().into());
        }
    }
}

/// Whether the job was killed and its pilot has yet to stop it.
pub fn is_to_be_killed(view: &JobView) -> bool {
    view.ended_ms == 0 && view.kill_code > 0
}

/// PanDA's error for a job that was cancelled or closed.
fn task_buffer_code(view: &JobView) -> Option<i32> {
    matches!(view.state.as_str(), "cancelled" | "closed").then(|| match view.kill_code {
        2 | 4 => 102,
        3 => 103,
        8 => 105,
        0 if view.cause() == JobCause::Expired => 102,
        _ => 100,
    })
}

/// Sets where the last attempt runs or ran, unless its final report has said so.
fn set_place(view: &JobView, row: &mut Map<String, Value>) {
    let batch = view.batch_jobs.last().filter(|batch| batch.attempt == view.attempt && !view.worker.is_empty());
    let batch = batch.cloned().unwrap_or_default();
    let asker = view.worker.split([' ', '/']).next().unwrap_or_default();
    let scheduler = if batch.harvester.is_empty() { String::new() } else { format!("harvester-{}", batch.harvester) };
    for (name, value) in [
        ("modificationHost", json!(if batch.host.is_empty() { asker } else { &batch.host })),
        ("computingElement", json!(batch.computing_element)),
        ("schedulerID", json!(scheduler)),
        ("batchID", json!(batch.id())),
        ("nEvents", json!(batch.events)),
    ] {
        if value != "" && value != 0 && row.get(name).is_none_or(Value::is_null) {
            row.insert(name.to_owned(), value);
        }
    }
}

/// The files of the specification, updated from the report, and those that only the report has.
fn files(spec: &Spec, report: &Map<String, Value>) -> Vec<Value> {
    let mut rows: Vec<Map<String, Value>> = Vec::new();
    let bare = || fields::FILE.iter().map(|name| ((*name).to_owned(), Value::Null)).collect::<Map<_, _>>();
    for file in spec.get("Files").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_object) {
        let mut row = bare();
        row.extend(file.clone());
        rows.push(row);
    }
    for (lfn, reported) in report::outputs(report) {
        let at = rows.iter().position(|row| row.get("lfn").and_then(Value::as_str) == Some(lfn));
        let at = at.unwrap_or_else(|| {
            let mut row = bare();
            row.insert("lfn".into(), lfn.clone().into());
            row.insert("type".into(), "output".into());
            rows.push(row);
            rows.len() - 1
        });
        let row = &mut rows[at];
        row.insert("status".into(), "ready".into());
        if let Some(sum) = reported.get("adler32").and_then(Value::as_str) {
            row.insert("checksum".into(), format!("ad:{sum}").into());
        }
        for (name, key) in [("GUID", "guid"), ("fsize", "fsize"), ("destinationSE", "endpoint")] {
            if let Some(value) = reported.get(key) {
                row.insert(name.to_owned(), value.clone());
            }
        }
    }
    rows.into_iter().map(Value::Object).collect()
}

/// A job's position in its step or plain task.
pub fn index(view: &JobView) -> u32 {
    let in_task = || u32::try_from(view.job_id.saturating_sub(view.task_id + 1)).unwrap_or(u32::MAX);
    if view.step.is_empty() { in_task() } else { view.index }
}

impl PandaService {
    /// Describes a job, or returns `null` if there is none.
    pub async fn describe(&self, id: u64, call: &Call) -> Result<Value, Fault> {
        let mut view = match self.node.job(JobId(id), true).await {
            Ok(view) => view,
            Err(fault) if fault.code == Code::NotFound => return Ok(Value::Null),
            Err(fault) => return Err(fault),
        };
        // Arguments, errors and output name the task's uploads, which anybody can download by name.
        let is_pilot = view.body_type == BODY_TYPE && call.caller.is_worker_of(&view);
        if !call.caller.may_read(&view.owner, &view.group) && !is_pilot {
            redact(&mut view);
            return Ok(row(&view, None, None));
        }
        let spec = self.spec_of(&view, &call.base).await?;
        let debug = self.debug_of(id).await;
        Ok(row(&view, spec, debug))
    }

    /// The specification of a job, from its body while that exists, then from its task's parameters. The specification
    /// of a job without a task is gone once the job has ended.
    pub(super) async fn spec_of(&self, view: &JobView, base: &str) -> Result<Option<Spec>, Fault> {
        if let Some(mut body) = self.body_of_job(view, Purpose::Inputs).await? {
            if let Body::Task(task) = &mut body
                && let Some(foreign) = self.foreign_of(task)
            {
                // A job is described even if its input cannot be looked up now.
                let _ = foreign.load_input(self, view.job_id, index(view), task).await;
            }
            let _ = self.add_unmerged(view.job_id, &mut body).await;
            return Ok(Some(body.generator().shown(view.task_id, index(view), view, base, self.backup_ms())));
        }
        let Some(body) = self.body_of_part(view.task_id).await? else { return Ok(None) };
        Ok(Some(Body::Task(body).spec(view.task_id, index(view), view.attempt, base)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_without_a_diagnosis_has_its_exit_code() {
        assert_eq!(failure(&JobView { exit_code: 127, ..JobView::default() }), "exit code 127");
    }
}
