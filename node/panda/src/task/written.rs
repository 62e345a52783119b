//! What jobs have written, by the reports of their pilots.

use crate::http::args::Args;
use crate::job::body::Body;
use crate::job::report;
use crate::job::spec::{self, Spec};
use crate::rucio::outputs::{Dataset, Written};
use crate::service::PandaService;
use crate::task::describe;
use crate::task::feed::Purpose;
use futures::future::OptionFuture;
use moso_proto::v1::{Inputs, JobView};
use moso_proto::{Code, JobId, TaskId};
use moso_queue::Fault;
use moso_queue::base::limits::DETAILS_BYTES_MAX;
use moso_rucio::Replica;
use serde_json::{Map, Value, json};
use tokio::sync::watch;

/// PanDA's `ddmErrorCode` for outputs that cannot be added to their datasets.
const NOT_ADDED: i32 = 200;

impl PandaService {
    /// What a job at a queue has written, by its pilot's report.
    pub fn written(&self, spec: &Spec, task: u64, queue: &str, report: &Map<String, Value>) -> Vec<Written> {
        let storage = self.endpoint(queue);
        let written = |(lfn, found): (&String, &Spec)| {
            let file = spec::file_named(spec, lfn)?;
            let set = Dataset::of(file, task);
            let mut replica = Replica {
                scope: set.scope.clone(),
                name: lfn.clone(),
                bytes: u64::try_from(spec::number(found, "fsize")).ok()?,
                adler32: spec::text(found, "adler32"),
                meta: json!({ "guid": found.get("guid")? }),
            };
            if let Some(events) = report::events(found) {
                replica.meta["events"] = events.into();
            }
            // Pilot 3.7 does not report the storage. It writes to the one that the job names.
            let [reported, destination] = [spec::text(found, "endpoint"), spec::text(file, "destinationSE")]
                .map(|rse| Some(rse).filter(|rse| !rse.is_empty()));
            let rse = reported.or_else(|| destination.clone()).unwrap_or_else(|| storage.clone());
            // A merge job reads its input wherever that is.
            let copy_to = destination.filter(|destination| *destination != rse && !set.is_unmerged());
            Some(Written { set, rse, copy_to, task, file: replica, is_log: spec::text(file, "type") == "log" })
        };
        // Files are not registered at a queue without a storage that Rucio knows.
        report::outputs(report).filter(|_| !storage.is_empty()).filter_map(written).collect()
    }

    /// What these finished jobs of a task have written.
    pub(super) async fn written_in(&self, task: TaskId, inputs: &Inputs) -> Result<Vec<Written>, Fault> {
        let finished = self.specs_of(inputs).await?.into_iter().zip(&inputs.jobs);
        Ok(finished.flat_map(|((spec, details), job)| self.written(&spec, task.0, &job.queue, &details)).collect())
    }

    /// The job with its body, if its final update must be checked or has files to register. Others cost no read.
    pub async fn job_with_files(&self, id: JobId, finished: bool, update: &Args) -> Result<Option<JobView>, Fault> {
        let has_rucio = self.catalogue.is_some();
        let is_needed = finished && has_rucio || (finished || has_rucio) && lists_files(update);
        if !is_needed {
            return Ok(None);
        }
        match self.node.job(id, true).await {
            // The pilot learns that the job is gone when the attempt is ended.
            Err(fault) if fault.code == Code::NotFound => Ok(None),
            job => job.map(Some),
        }
    }

    /// The body in a job's view, with what its specification needs from the shard.
    pub(super) async fn body_of_job(&self, job: &JobView, purpose: Purpose) -> Result<Option<Body>, Fault> {
        let Some(mut body) = self.body(&job.body).await? else { return Ok(None) };
        self.load_files(job.task_id, &mut body, vec![job.index], purpose).await?;
        Ok(Some(body))
    }

    /// Returns the update with an error added, if it lacks an output that the job's task requires.
    pub async fn check_outputs(&self, job: &JobView, update: &Args) -> Result<Option<Args>, Fault> {
        if job.step.is_empty() {
            return Ok(None);
        }
        let body = self.body_of_job(job, Purpose::Names).await?;
        let body = body.filter(|body| matches!(body, Body::Task(task) if !task.facts().may_omit_outputs));
        let spec = body.map(|body| reported(&body, job, &report::files(update, job.job_id)));
        let registers = self.catalogue.is_some() && !self.endpoint(&job.queue).is_empty();
        Ok(spec.and_then(|spec| missing_output(&spec, update, registers)))
    }

    /// The files of an attempt that this node must register, by the last update before its end.
    pub async fn written_by(&self, job: &JobView, finished: bool, update: &Args) -> Result<Vec<Written>, Fault> {
        if self.catalogue.is_none() || (finished && !job.step.is_empty()) {
            return Ok(Vec::new());
        }
        let Some(body) = self.body_of_job(job, Purpose::Names).await? else { return Ok(Vec::new()) };
        let task = match &body {
            Body::Task(task) => task.facts().task.unwrap_or(job.task_id),
            Body::Job(_) => job.task_id,
        };
        let report = &report::files_with_events(update, job.job_id);
        let mut written = self.written(&reported(&body, job, report), task, &job.queue, report);
        // The next attempt writes the same events again.
        written.retain(|file| finished || file.is_log);
        Ok(written)
    }

    /// Registers outputs, and closes datasets of tasks that have ended, until `stopping`.
    pub(crate) async fn keep_catalogue(&self, stopping: watch::Receiver<bool>) {
        let tasks =
            async { tokio::join!(self.register_tasks(stopping.clone()), self.bring_inputs(stopping.clone())).0 };
        let Some(catalogue) = &self.catalogue else { return tasks.await };
        let foreign = OptionFuture::from(self.foreign.map(|foreign| foreign.complete_outputs(self, stopping.clone())));
        tokio::join!(self.register_pending(catalogue, stopping.clone()), tasks, foreign);
    }
}

fn lists_files(update: &Args) -> bool {
    report::outputs(&report::files(update, 0)).next().is_some()
}

fn reported(body: &Body, job: &JobView, report: &Map<String, Value>) -> Spec {
    body.generator().reported(job.task_id, describe::index(job), job.attempt, "", report)
}

/// Returns the update with an error that names the first required output that it does not list. A pilot need not list
/// any files, unless the cluster `registers` them.
fn missing_output(job: &Spec, update: &Args, registers: bool) -> Option<Args> {
    if !registers && !lists_files(update) {
        return None;
    }
    let listed = report::files(update, 0);
    if registers && report::loses_files(update) {
        let reason = format!(
            "the report of the job's {} files exceeds {} KiB and cannot be stored: write fewer outputs per job",
            report::outputs(&listed).count(),
            DETAILS_BYTES_MAX / 1_024
        );
        return Some(not_added(update, reason));
    }
    let name = spec::files(job, &["output"])
        .filter(|file| !file.contains_key("allowNoOutput"))
        .map(|file| spec::text(file, "lfn"))
        .find(|name| !name.contains("regex|") && report::outputs(&listed).all(|(lfn, _)| lfn != name))?;
    let reason = format!(
        "the pilot reported success without the output {name}: check the job's log, or set allowNoOutput if the \
         output is optional"
    );
    Some(not_added(update, reason))
}

fn not_added(update: &Args, reason: String) -> Args {
    let mut failed = update.clone();
    failed.map.insert("ddm_error_code".into(), NOT_ADDED.into());
    failed.map.insert("ddm_error_diag".into(), reason.into());
    failed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_fails_if_its_list_of_files_cannot_be_stored() {
        for (count, fails) in [(200, false), (300, true)] {
            let files = (0..count).map(|number| (number.to_string(), json!({"surl": "x".repeat(1_000)}))).collect();
            let map = Map::from_iter([("job_output_report".to_owned(), Value::Object(files))]);
            assert_eq!(missing_output(&Spec::new(), &Args { map, texts: false }, true).is_some(), fails);
        }
    }

    #[test]
    fn only_a_required_output_must_be_reported() {
        let job = json!({"Files": [
            {"type": "input", "lfn": "in"}, {"type": "log", "lfn": "log"}, {"type": "output", "lfn": "regex|x.*"},
            {"type": "output", "lfn": "optional", "allowNoOutput": true}, {"type": "output", "lfn": "hits.2"},
        ]});
        let check = |files: Value| {
            let map = Map::from_iter([("job_output_report".to_owned(), Value::from(files.to_string()))]);
            missing_output(job.as_object().unwrap(), &Args { map, texts: false }, false)
        };
        for registers in [false, true] {
            let silent = Args { map: Map::new(), texts: false };
            assert_eq!(missing_output(job.as_object().unwrap(), &silent, registers).is_some(), registers);
        }
        assert!(check(json!({"hits.2": {}})).is_none());
        let errors = report::report(&check(json!({"log": {}, "hits": {}})).unwrap()).errors;
        assert_eq!((&*errors[0].0, errors[0].1), ("ddm", NOT_ADDED));
        assert!(errors[0].2.contains("without the output hits.2"), "{errors:?}");
    }
}
