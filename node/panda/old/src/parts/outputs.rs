//! Completes the outputs of a task in Rucio once it has ended: before the meta group's leader closes a dataset, it
//! compares the dataset with the reports of the task's jobs.

use super::PartedTask;
use moso_panda::PandaService;
use moso_panda::foreign::Refusal;
use moso_panda::foreign::{BATCH, Catalogue, Dataset, PAUSE};
use moso_panda::job::body::Body;
use moso_panda::job::report;
use moso_panda::job::spec::{self, Spec};
use moso_proto::JobId;
use moso_queue::Fault;
use moso_rucio::Error;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Minimum time between two scans for tasks whose datasets can be closed. The scans take at most a twentieth of the
/// time.
const SCAN: Duration = Duration::from_secs(5);

/// What is known of a task's outputs in Rucio.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Registered {
    /// Number of the task's parts whose outputs are all registered.
    pub parts: usize,
    /// Why the outputs of the other parts are not registered.
    #[serde(rename = "trouble", default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

/// Whether Rucio has all outputs of a job. `known`: the files of the datasets that were asked for before.
async fn has_outputs(
    catalogue: &Catalogue,
    spec: &Spec,
    task: u64,
    known: &mut BTreeMap<Dataset, BTreeSet<String>>,
) -> Result<bool, Error> {
    let mut has_all = true;
    for file in spec::files(spec, &["output", "log"]) {
        let set = Dataset::of(file, task);
        if !known.contains_key(&set) {
            let files = match catalogue.rucio.files(&set.scope, &set.name).await {
                Err(error) if error.is_missing() => Vec::new(),
                files => files?,
            };
            known.insert(set.clone(), files.into_iter().map(|file| file.name).collect());
        }
        has_all &= known[&set].contains(&spec::text(file, "lfn"));
    }
    Ok(has_all)
}

impl PartedTask {
    /// Whether some of the task's outputs may be missing in Rucio.
    fn is_incomplete(&self) -> bool {
        self.registered.as_ref().is_some_and(|known| known.parts < self.parts.len())
    }

    /// Whether the task lives on until its outputs are complete.
    pub fn waits_for_outputs(&self) -> bool {
        self.is_incomplete() && self.command != "kill"
    }
}

/// Runs until `stopping`.
pub async fn complete_tasks(service: &PandaService, mut stopping: watch::Receiver<bool>) {
    let Some(catalogue) = &service.catalogue else { return };
    let (mut wait, mut later) = (SCAN, BTreeMap::new());
    loop {
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
        let started = Instant::now();
        later.retain(|_, time| *time > started);
        if service.node.leads_objects()
            && let Err(fault) = complete_all(service, catalogue, &mut later).await
        {
            tracing::warn!(fault = %fault.message, "cannot close the datasets of ended tasks; will retry");
        }
        wait = SCAN.max(started.elapsed() * 20);
    }
}

/// Completes all ended tasks. `later`: for tasks that failed to complete, the time of the next attempt.
async fn complete_all(
    service: &PandaService,
    catalogue: &Catalogue,
    later: &mut BTreeMap<u64, Instant>,
) -> Result<(), Fault> {
    for task in PartedTask::all(service).await?.into_iter().filter(PartedTask::is_incomplete) {
        if later.contains_key(&task.id) || !task.has_ended(service).await? {
            continue;
        }
        let error = complete(service, catalogue, &task).await.err().map(|refusal| refusal.message);
        if error.is_some() {
            later.insert(task.id, Instant::now() + PAUSE);
        }
        let parts = if error.is_none() { task.parts.len() } else { 0 };
        let known = Registered { parts, error: error.unwrap_or_default() };
        if task.registered.as_ref() != Some(&known) {
            task.change(service, "moso", |task| task.registered = Some(known.clone())).await?;
        }
    }
    Ok(())
}

/// Registers what is missing of an ended task's outputs, and closes its datasets.
async fn complete(service: &PandaService, catalogue: &Catalogue, task: &PartedTask) -> Result<(), Refusal> {
    let params = task.params(service).await?;
    let mut known = BTreeMap::new();
    for part in &task.parts {
        let body = Body::Task(task.body_of(params.clone(), part));
        let mut cursor = Some(String::new());
        while let Some(from) = cursor {
            let (jobs, next) = service.page_of(part.task, Some("finished"), from).await?;
            let mut missing = Vec::new();
            for job in jobs {
                let index = u32::try_from(job.job_id.saturating_sub(part.task + 1)).unwrap_or(u32::MAX);
                let spec = body.spec(task.id, index, job.attempt, "");
                if !has_outputs(catalogue, &spec, task.id, &mut known).await? {
                    let view = service.node.job(JobId(job.job_id), false).await?;
                    missing.extend(service.written(&spec, task.id, &view.queue, &report::of_job(&view)));
                }
            }
            for batch in missing.chunks(BATCH) {
                catalogue.register(batch).await?;
            }
            cursor = next;
        }
    }
    for set in known.keys() {
        set.close(&catalogue.rucio).await?;
    }
    Ok(())
}
