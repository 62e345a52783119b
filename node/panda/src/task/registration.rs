//! Registers the outputs of tasks in Rucio, and closes their datasets at the end.
//!
//! A task's shard records how many of its finished jobs are registered. Its leader goes on from there, so each output is
//! registered at least once, and a repeat changes nothing in Rucio. An output that Rucio refuses for good is passed
//! over, and keeps the task from being `done`.

use super::delivery::{Delivery, Verdict};
use crate::http::reply::Refusal;
use crate::job::body::Body;
use crate::job::progress::of_state;
use crate::job::report;
use crate::job::spec::{self, Role, Spec};
use crate::job::template::Template;
use crate::node::Unregistered;
use crate::rucio::outputs::{BATCH, Catalogue, Dataset, PAUSE, Written};
use crate::service::PandaService;
use crate::task::feed::Purpose;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use moso_proto::v1::Inputs;
use moso_proto::{Code, TaskId, setting};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::TEXT_BYTES_MAX;
use moso_queue::records::workflow::Registration;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How often the shards are asked what is due.
const EVERY: Duration = Duration::from_millis(500);
/// Maximum number of tasks whose outputs a node registers at a time.
const TASKS_AT_ONCE: usize = 16;
/// Days that a retry on a task's last day may take until it writes to the task's datasets again.
const RETRY_DAYS: u64 = 7;

/// `Some`: Rucio has refused the call for good. `Err`: it may succeed later.
fn is_refused(result: Result<(), moso_rucio::Error>) -> Result<Option<Refusal>, Refusal> {
    match result {
        Err(error) if !error.is_final() => Err(error.into()),
        result => Ok(result.err().map(Refusal::from)),
    }
}

/// Keeps the first refusal.
fn note(done: &mut Registration, refusal: Option<Refusal>) {
    if let Some(refusal) = refusal.filter(|_| done.refused.is_empty()) {
        done.refused = cut(&refusal.message, TEXT_BYTES_MAX).into();
    }
}

/// Whether all jobs have ended and their outputs are registered.
fn is_at_end(due: &Unregistered) -> bool {
    due.is_over && due.steps.iter().all(|(_, jobs)| jobs.is_empty())
}

/// Registers files, except those whose names belong to other files.
pub(super) async fn register(catalogue: &Catalogue, files: &[Written], done: &mut Registration) -> Result<(), Refusal> {
    let mut files = files.to_vec();
    note(done, catalogue.drop_taken(&mut files).await?);
    let mut refusal = None;
    if is_refused(catalogue.register(&files).await)?.is_some() {
        // Rucio refuses a whole call for one file.
        for file in files.chunks(1) {
            refusal = refusal.or(is_refused(catalogue.register(file).await)?);
        }
    }
    // Another task may have registered one of the names since the first check.
    note(done, catalogue.drop_taken(&mut files).await?.or(refusal));
    Ok(())
}

fn has_varying_datasets(body: &Body) -> bool {
    matches!(body, Body::Task(body)
        if !body.facts().has_constant_datasets && Template::parse(&body.params, body.role).has_varying_datasets())
}

/// The datasets to which the first `jobs` jobs of a step write their files of these types.
async fn datasets_of(body: &Body, task: TaskId, jobs: u32, kinds: &[&str]) -> BTreeSet<Dataset> {
    let jobs = if has_varying_datasets(body) { jobs.max(1) } else { 1 };
    let (mut sets, generator) = (BTreeSet::new(), body.generator());
    for index in 0..jobs {
        sets.extend(spec::files(&generator.spec(task.0, index, 1, ""), kinds).map(|file| Dataset::of(file, task.0)));
        // On a small machine this thread also answers heartbeats.
        tokio::task::coop::consume_budget().await;
    }
    sets
}

impl PandaService {
    /// Runs until `stopping`. A task that Rucio refuses or keeps waiting holds up no other.
    pub(crate) async fn register_tasks(&self, mut stopping: watch::Receiver<bool>) {
        let mut running = FuturesUnordered::new();
        // When each task may have its next turn; `None`: it has one now.
        let mut turns: BTreeMap<TaskId, Option<Instant>> = BTreeMap::new();
        // The tasks whose datasets are closed, and that only wait for copies.
        let mut deliveries: BTreeMap<TaskId, Delivery> = BTreeMap::new();
        let (mut due, mut ticks) = (Vec::new(), tokio::time::interval(EVERY));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let is_time = tokio::select! {
                _ = ticks.tick() => true,
                Some((task, pause, delivery)) = running.next() => {
                    if let Some(delivery) = delivery {
                        deliveries.insert(task, delivery);
                    }
                    turns.insert(task, Some(Instant::now() + pause));
                    false
                }
                _ = stopping.wait_for(|stopping| *stopping) => return,
            };
            if is_time && due.is_empty() {
                turns.retain(|_, turn| turn.is_none_or(|time| time > Instant::now()));
                due = self.node.unregistered().await;
                let at_end: BTreeSet<TaskId> = due.iter().filter(|due| is_at_end(due)).map(|due| due.task).collect();
                deliveries.retain(|task, _| at_end.contains(task));
                due.retain(|due: &Unregistered| !turns.contains_key(&due.task));
            }
            while running.len() < TASKS_AT_ONCE
                && let Some(next) = due.pop()
            {
                turns.insert(next.task, None);
                let delivery = deliveries.remove(&next.task);
                running.push(self.take_turn(next, delivery));
            }
        }
    }

    /// Returns the task, the pause before its next turn, and the copies that it waits for.
    async fn take_turn(
        &self,
        due: Unregistered,
        mut delivery: Option<Delivery>,
    ) -> (TaskId, Duration, Option<Delivery>) {
        let mut done = Registration::default();
        due.steps.iter().for_each(|(role, jobs)| done.jobs[*role as usize] = jobs.start);
        let result = match &self.catalogue {
            Some(catalogue) => self.register_some(catalogue, &due, &mut done, &mut delivery).await,
            None => Err(Refusal::new(format!("node {} has no `rucio` in its configuration", self.node.number()))),
        };
        if let Err(refusal) = &result {
            tracing::warn!(task = due.task.0, error = refusal.message, "cannot register outputs in Rucio; will retry");
            done.error = cut(&refusal.message, TEXT_BYTES_MAX).into();
        }
        let delivery = delivery.filter(|_| !done.closed);
        // If this is lost, the next turn repeats the work.
        let _ = self.node.registered(due.task, done).await;
        (due.task, result.unwrap_or(PAUSE), delivery)
    }

    /// Registers a batch of each step's outputs, and after the last one closes the datasets and waits for copies.
    /// Returns the pause before the next turn.
    async fn register_some(
        &self,
        catalogue: &Catalogue,
        due: &Unregistered,
        done: &mut Registration,
        delivery: &mut Option<Delivery>,
    ) -> Result<Duration, Refusal> {
        for (role, jobs) in due.steps.iter().filter(|(_, jobs)| !jobs.is_empty()) {
            let inputs =
                self.node.finished(due.task, *role, jobs.start..jobs.end.min(jobs.start + BATCH as u32)).await?;
            for files in self.written_in(due.task, &inputs).await?.chunks(BATCH) {
                register(catalogue, files, done).await?;
            }
            done.jobs[*role as usize] += inputs.jobs.len() as u32;
        }
        if !due.is_over || due.steps.iter().any(|(role, jobs)| done.jobs[*role as usize] < jobs.end) {
            return Ok(Duration::ZERO);
        }
        if delivery.is_none() {
            self.close_datasets(catalogue, due, done).await?;
        }
        // A refused file would never arrive. The retry that registers it also checks the copies.
        if !due.has_refusal && done.refused.is_empty() {
            match self.check_delivery(&catalogue.rucio, due, delivery.get_or_insert_default()).await? {
                Verdict::Arrived => {}
                Verdict::GivenUp(reason) => note(done, Some(Refusal::new(reason))),
                Verdict::Waiting { reason, pause } => {
                    done.error = cut(&reason, TEXT_BYTES_MAX).into();
                    return Ok(pause);
                }
            }
        }
        done.closed = true;
        Ok(Duration::ZERO)
    }

    async fn close_datasets(
        &self,
        catalogue: &Catalogue,
        due: &Unregistered,
        done: &mut Registration,
    ) -> Result<(), Refusal> {
        let view = self.node.task(due.task).await?;
        let mut sets = BTreeSet::new();
        for (role, jobs) in &due.steps {
            let mut body = self.body_of(&self.node.finished(due.task, *role, 0..0).await?).await?;
            let count = view.steps.iter().find(|step| step.step == role.name()).map_or(0, |step| step.jobs);
            // Only these two cases look at more than the first job.
            let needed =
                if body.is_restored(self.backup_ms()) || has_varying_datasets(&body) { count } else { count.min(1) };
            self.load_files(due.task.0, &mut body, (0..needed).collect(), Purpose::Names).await?;
            if body.is_restored(self.backup_ms()) {
                let outputs = datasets_of(&body, due.task, count, &["output"]).await;
                let refusal =
                    self.detach_leftovers(&catalogue.rucio, due.task, (*role, jobs.end), &body, outputs).await?;
                note(done, refusal.filter(|_| !due.has_refusal));
            }
            sets.extend(datasets_of(&body, due.task, count, &["output", "log"]).await);
        }
        for set in sets {
            note(done, is_refused(set.close(&catalogue.rucio).await)?);
            if set.is_unmerged() {
                let expires =
                    catalogue.rucio.set_lifetime(&set.scope, &set.name, self.life_of_unmerged(due.task).await?).await;
                note(done, is_refused(expires.or_else(|error| if error.is_missing() { Ok(()) } else { Err(error) }))?);
            }
        }
        Ok(())
    }

    /// How long the unmerged outputs of a task stay: until it can no longer be retried. `None`: some of them are not
    /// merged, and are all that its owner has.
    async fn life_of_unmerged(&self, task: TaskId) -> Result<Option<Duration>, Fault> {
        let view = self.node.task(task).await?;
        let merge = view.steps.iter().find(|step| step.step == Role::Merge.name());
        let is_merged = view.stopped_by.is_empty()
            && merge.is_some_and(|step| step.jobs > 0 && of_state(&step.counts, "finished") == step.jobs);
        let days = self.view().setting(&setting::TASK_DAYS) + RETRY_DAYS;
        Ok(is_merged.then(|| Duration::from_secs(days * 86_400)))
    }

    pub(super) async fn body_of(&self, inputs: &Inputs) -> Result<Body, Fault> {
        let foreign =
            || Fault::new(Code::Invalid, format!("task {} was not submitted through PanDA's API", inputs.task_id));
        self.body(&inputs.body).await?.ok_or_else(foreign)
    }

    /// Specification and report of each of these finished jobs.
    pub async fn specs_of(&self, inputs: &Inputs) -> Result<Vec<(Spec, Map<String, Value>)>, Fault> {
        let (mut body, positions) = (self.body_of(inputs).await?, inputs.jobs.iter().map(|job| job.index).collect());
        self.load_files(inputs.task_id, &mut body, positions, Purpose::Names).await?;
        let generator = body.generator();
        let spec = |job: &moso_proto::v1::JobOutput| {
            let report = report::read_details(&job.details, job.job_id);
            (generator.reported(inputs.task_id, job.index, job.attempt, "", &report), report)
        };
        Ok(inputs.jobs.iter().map(spec).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::input::tests::accepted;
    use serde_json::json;

    #[tokio::test]
    async fn the_datasets_of_all_jobs_are_found() {
        for (dataset, expected) in [("mc.out${MIDDLENAME}", "mc.out.a mc.out.b"), ("mc.out${TASKID}", "mc.out7")] {
            let params = json!({"nFilesPerJob": 1, "addNthFieldToLFN": "1", "useFileAsSourceLFN": true, "jobParameters": [
                {"type": "template", "param_type": "input", "value": "${IN}", "dataset": "mc.in", "files": ["a.x", "b.x"]},
                {"type": "template", "param_type": "output", "value": "${SN}.root", "dataset": dataset},
            ]});
            let (body, jobs, _) = accepted(params.as_object().unwrap().clone()).unwrap();
            let body = Body::Task(body);
            let sets = datasets_of(&body, TaskId(7), jobs, &["output"]).await;
            assert_eq!(sets.into_iter().map(|set| set.name).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
