//! Outputs of jobs in Rucio: registered in batches while a task runs, and complete once it has ended.
//!
//! A node keeps in memory what its pilots have written until Rucio knows it. If the node is lost, so is this list, but before a
//! data set is closed, the meta group's leader compares it with the reports of the task's jobs.

use super::generate::Params;
use super::inputs::split;
use super::reply::Refusal;
use super::spec::{self, Body, Spec};
use super::tasks::ClientTask;
use super::{Front, describe, generate, report};
use moso_proto::{Code, JobId};
use moso_queue::Fault;
use moso_rucio::{Attachment, Error, Replica, Rucio};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How often outputs are registered.
const EVERY: Duration = Duration::from_secs(1);
/// Least time between two looks for tasks whose data sets can be closed. These looks take a twentieth of the time at most.
const LOOK: Duration = Duration::from_secs(5);
/// Time until Rucio is asked again for what it did not do.
const PAUSE: Duration = Duration::from_secs(30);
/// Files registered in one call.
const BATCH: usize = 1_000;
/// Data sets that a node remembers to have made.
const MADE_MAX: usize = 10_000;
/// Files that wait at most. Others are found at the end of their task.
const WAITING_MAX: usize = 100_000;

/// A data set for outputs, and the container that it belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Set {
    scope: String,
    name: String,
    container: Option<String>,
}

impl Set {
    /// Tasks write to containers, in which each has a data set of its own. A name without `/` at its end is that of a data set.
    fn of(file: &Spec, task: u64) -> Set {
        let dataset = spec::text(file, "dataset");
        let (scope, name) = split(&dataset);
        match dataset.ends_with('/') {
            true => Set { scope, name: format!("{name}.{task}"), container: Some(name.to_owned()) },
            false => Set { scope, name: name.to_owned(), container: None },
        }
    }

    async fn make(&self, rucio: &Rucio) -> Result<(), Error> {
        let Set { scope, name, container } = self;
        rucio.create(scope, name, false).await?;
        if let Some(container) = container {
            rucio.create(scope, container, true).await?;
            rucio.add(scope, container, name).await?;
        }
        Ok(())
    }

    /// Adds files of a retry, or late ones. A data set that was closed is closed again, because nobody else would do so.
    async fn attach(&self, rucio: &Rucio, files: Attachment) -> Result<(), Error> {
        let was_closed = rucio.set_open(&self.scope, &self.name, true).await?;
        let attached = rucio.attach(&[files]).await;
        if was_closed {
            rucio.set_open(&self.scope, &self.name, false).await?;
        }
        attached
    }
}

/// A file that a job has written.
pub struct Written {
    set: Set,
    rse: String,
    file: Replica,
}

/// What is known of a task's outputs in Rucio.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Registered {
    /// Parts of the task whose outputs are complete.
    pub parts: usize,
    /// Why those of the others are not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub trouble: String,
}

pub struct Catalogue {
    pub rucio: Rucio,
    waiting: Mutex<Vec<Written>>,
    /// Data sets that are known to be in their containers. One that exists may not be, if Rucio failed in between.
    made: Mutex<BTreeSet<Set>>,
}

impl Catalogue {
    pub fn new(rucio: Rucio) -> Catalogue {
        Catalogue { rucio, waiting: Mutex::default(), made: Mutex::default() }
    }

    pub fn add(&self, written: Vec<Written>) {
        let mut waiting = self.waiting.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        if waiting.len() < WAITING_MAX {
            waiting.extend(written);
        }
    }

    fn take(&self) -> Vec<Written> {
        std::mem::take(&mut *self.waiting.lock().unwrap_or_else(|poisoned| poisoned.into_inner()))
    }

    /// Registers files, and makes data sets that are missing. Files that are registered already stay.
    pub async fn register(&self, written: &[Written]) -> Result<(), Error> {
        let mut groups: BTreeMap<(&Set, &str), Vec<Replica>> = BTreeMap::new();
        for Written { set, rse, file } in written {
            groups.entry((set, rse)).or_default().push(file.clone());
        }
        let sets: Vec<&Set> = groups.keys().map(|(set, _)| *set).collect();
        let attachment = |((set, rse), files): ((&Set, &str), Vec<Replica>)| Attachment {
            scope: set.scope.clone(),
            name: set.name.clone(),
            rse: rse.to_owned(),
            files,
        };
        let all: Vec<Attachment> = groups.into_iter().map(attachment).collect();
        let made = || self.made.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let are_made = sets.iter().all(|set| made().contains(set));
        if are_made {
            match self.rucio.attach(&all).await {
                Err(error) if !error.is_temporary() => {}
                done => return done,
            }
        }
        let mut last = Ok(());
        // One that is refused does not hold up the others.
        for (set, files) in sets.into_iter().zip(all) {
            let done = match set.make(&self.rucio).await {
                Ok(()) => set.attach(&self.rucio, files).await,
                failed => failed,
            };
            if done.is_ok() {
                let mut made = made();
                if made.len() >= MADE_MAX {
                    made.clear();
                }
                made.insert(set.clone());
            }
            last = done.and(last);
        }
        last
    }

    /// Whether Rucio has all outputs of a job. `known`: the files of the data sets that were asked for before.
    async fn has_outputs(
        &self,
        spec: &Spec,
        task: u64,
        known: &mut BTreeMap<Set, BTreeSet<String>>,
    ) -> Result<bool, Error> {
        let mut has_all = true;
        for file in spec::files(spec, &["output", "log"]) {
            let set = Set::of(file, task);
            if !known.contains_key(&set) {
                let files = match self.rucio.files(&set.scope, &set.name).await {
                    Err(error) if error.is_missing() => Vec::new(),
                    files => files?,
                };
                known.insert(set.clone(), files.into_iter().map(|file| file.name).collect());
            }
            has_all &= known[&set].contains(&spec::text(file, "lfn"));
        }
        Ok(has_all)
    }

    /// Makes the containers for a new task's outputs, so that a user who may not write there learns it at once.
    pub async fn make_containers(&self, params: &Params) -> Result<(), Refusal> {
        let log = params.get("log").and_then(Value::as_object);
        for item in generate::outputs(params).chain(log) {
            let dataset = spec::text(item, "dataset");
            if dataset.ends_with('/') {
                let (scope, name) = split(&dataset);
                self.rucio.create(&scope, name, true).await?;
            }
        }
        Ok(())
    }

    /// Registers what jobs have written, until `stopping`.
    async fn deliver(&self, mut stopping: watch::Receiver<bool>) {
        let (mut is_last, mut wait) = (false, EVERY);
        while !is_last {
            tokio::select! {
                () = tokio::time::sleep(wait) => wait = EVERY,
                _ = stopping.wait_for(|stopping| *stopping) => is_last = true,
            }
            let mut written = self.take();
            while !written.is_empty() {
                let batch = written.split_off(written.len().saturating_sub(BATCH));
                match self.register(&batch).await {
                    Ok(()) => {}
                    Err(error) if error.is_temporary() => {
                        written.extend(batch);
                        wait = PAUSE;
                        tracing::warn!(%error, files = written.len(), "outputs are registered later");
                        break;
                    }
                    Err(error) => tracing::warn!(%error, "an output was not registered"),
                }
            }
            self.add(written);
        }
    }
}

impl ClientTask {
    /// Whether some of its outputs may be missing in Rucio.
    fn is_incomplete(&self) -> bool {
        self.registered.as_ref().is_some_and(|known| known.parts < self.parts.len())
    }

    /// Whether the task lives on until its outputs are complete.
    pub fn waits_for_outputs(&self) -> bool {
        self.is_incomplete() && self.command != "kill"
    }
}

impl Front {
    /// What a job at a queue has written, by its pilot's report.
    pub fn written(&self, spec: &Spec, task: u64, queue: &str, report: &Map<String, Value>) -> Vec<Written> {
        let storage = self.endpoint(queue);
        let files: Vec<&Spec> = spec::files(spec, &["output", "log"]).collect();
        let written = |(lfn, found): (&String, &Spec)| {
            let named = files.iter().find(|file| spec::text(file, "lfn") == *lfn);
            let file = named.or_else(|| files.iter().find(|file| spec::text(file, "lfn").starts_with("regex|")))?;
            let set = Set::of(file, task);
            let replica = Replica {
                scope: set.scope.clone(),
                name: lfn.clone(),
                bytes: u64::try_from(spec::number(found, "fsize")).ok()?,
                adler32: spec::text(found, "adler32"),
                meta: json!({ "guid": found.get("guid")? }),
            };
            // Pilot 3.7 does not report the storage. It writes to the one that the job names.
            let named = [spec::text(found, "endpoint"), spec::text(file, "destinationSE")];
            let rse = named.into_iter().find(|rse| !rse.is_empty());
            Some(Written { set, rse: rse.unwrap_or_else(|| storage.clone()), file: replica })
        };
        // Without a storage that others know, the files are the site's own affair.
        report::outputs(report).filter(|_| !storage.is_empty()).filter_map(written).collect()
    }

    /// The files that a job has written, by the last update before its end.
    pub async fn written_by(&self, id: JobId, report: &Map<String, Value>) -> Result<Vec<Written>, Fault> {
        if self.catalogue.is_none() || report::outputs(report).next().is_none() {
            return Ok(Vec::new());
        }
        let job = match self.node.job(id, true).await {
            // Its pilot is told so when the attempt is ended.
            Err(fault) if fault.code == Code::NotFound => return Ok(Vec::new()),
            job => job?,
        };
        let Some(body) = self.body(&job.body).await? else { return Ok(Vec::new()) };
        let task = match &body {
            Body::Task(task) => task.task.unwrap_or(job.task_id),
            Body::Job(_) => job.task_id,
        };
        let index = u32::try_from(id.0.saturating_sub(job.task_id + 1)).unwrap_or(u32::MAX);
        Ok(self.written(&body.spec(job.task_id, index, job.attempt, ""), task, &job.queue, report))
    }

    /// Registers outputs, and closes data sets of tasks that have ended, until `stopping`.
    pub(crate) async fn keep_catalogue(&self, stopping: watch::Receiver<bool>) {
        let Some(catalogue) = &self.catalogue else { return };
        tokio::join!(catalogue.deliver(stopping.clone()), self.complete_tasks(catalogue, stopping));
    }

    async fn complete_tasks(&self, catalogue: &Catalogue, mut stopping: watch::Receiver<bool>) {
        let (mut wait, mut later) = (LOOK, BTreeMap::new());
        loop {
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            let started = Instant::now();
            later.retain(|_, time| *time > started);
            if self.node.leads_objects()
                && let Err(fault) = self.complete_all(catalogue, &mut later).await
            {
                tracing::warn!(fault = %fault.message, "data sets of ended tasks are closed later");
            }
            wait = LOOK.max(started.elapsed() * 20);
        }
    }

    /// `later`: tasks for which Rucio is not asked again before some time.
    async fn complete_all(&self, catalogue: &Catalogue, later: &mut BTreeMap<u64, Instant>) -> Result<(), Fault> {
        for task in ClientTask::all(self).await?.into_iter().filter(ClientTask::is_incomplete) {
            if later.contains_key(&task.id) || !task.has_ended(self).await? {
                continue;
            }
            let trouble = self.complete(catalogue, &task).await.err().map(|refusal| refusal.message);
            if trouble.is_some() {
                later.insert(task.id, Instant::now() + PAUSE);
            }
            let parts = if trouble.is_none() { task.parts.len() } else { 0 };
            let known = Registered { parts, trouble: trouble.unwrap_or_default() };
            if task.registered.as_ref() != Some(&known) {
                task.change(self, "moso", |task| task.registered = Some(known.clone())).await?;
            }
        }
        Ok(())
    }

    /// Registers what is missing of an ended task's outputs, and closes its data sets.
    async fn complete(&self, catalogue: &Catalogue, task: &ClientTask) -> Result<(), Refusal> {
        let params = task.params(self).await?;
        let mut known = BTreeMap::new();
        for part in &task.parts {
            let body = Body::Task(task.body_of(params.clone(), part));
            let mut cursor = Some(String::new());
            while let Some(from) = cursor {
                let (jobs, next) = self.page_of(part.task, Some("finished"), from).await?;
                let mut missing = Vec::new();
                for job in jobs {
                    let index = u32::try_from(job.job_id.saturating_sub(part.task + 1)).unwrap_or(u32::MAX);
                    let spec = body.spec(task.id, index, job.attempt, "");
                    if !catalogue.has_outputs(&spec, task.id, &mut known).await? {
                        let view = self.node.job(JobId(job.job_id), false).await?;
                        missing.extend(self.written(&spec, task.id, &view.queue, &describe::details(&view)));
                    }
                }
                for batch in missing.chunks(BATCH) {
                    catalogue.register(batch).await?;
                }
                cursor = next;
            }
        }
        for set in known.keys() {
            match catalogue.rucio.set_open(&set.scope, &set.name, false).await {
                Err(error) if error.is_missing() => {}
                closed => drop(closed?),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_has_a_data_set_in_each_container() {
        for (dataset, name, container) in
            [("user.me.out/", "user.me.out.7", Some("user.me.out")), ("user.me:user.me.out", "user.me.out", None)]
        {
            let file = json!({ "dataset": dataset });
            let set = Set::of(file.as_object().unwrap(), 7);
            assert_eq!((set.scope.as_str(), set.name.as_str(), set.container.as_deref()), ("user.me", name, container));
        }
    }
}
