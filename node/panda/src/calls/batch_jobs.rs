//! Follows the batch jobs in which pilots run, which Harvester calls workers: from the request for a job, the pilot's
//! updates and Harvester's reports, in whatever order these come.

use crate::calls::pilot::state_of;
use crate::http::args::{Args, whole};
use crate::http::{number, time};
use crate::node::KnownWorker;
use crate::service::{Call, PandaService};
use futures::StreamExt as _;
use moso_proto::JobId;
use moso_proto::v1::{BatchJob, JobView, Lease};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::TEXT_BYTES_MAX;
use moso_queue::leader::rights::Principal;
use moso_queue::records::command::{JobResult, Outcome};
use moso_queue::records::job::Report;
use moso_queue::records::plan::Then;
use moso_queue::records::rows::batch::{Key, Source};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a pilot waits for its jobs while their batch job is noted.
const NOTE_TIME: Duration = Duration::from_secs(5);
/// Workers of one report whose jobs are looked at at the same time.
const WORKERS_AT_ONCE: usize = 32;
/// Maximum number of jobs that Harvester may name for one worker.
const LISTED_MAX: usize = 10_000;
/// PanDA's error for a job whose worker has ended.
const WORKER_DONE: i32 = 300;

/// What Harvester says of a worker.
struct Reported {
    name: String,
    batch: BatchJob,
    /// The jobs and attempts that Harvester has pushed to it.
    pushed: Vec<(u64, u32)>,
    /// Only their pilot reports the end of these jobs. Otherwise Harvester does, after the worker's end.
    pilot_reports: bool,
}

impl Reported {
    fn read(harvester: &str, worker: Value) -> Option<Reported> {
        let Value::Object(map) = worker else { return None };
        let args = Args { map, texts: false };
        let long = |name: &str| {
            let text = args.loose_text(name).replace(char::is_control, " ");
            cut(text.trim(), TEXT_BYTES_MAX).to_owned()
        };
        let code = |name: &str| args.loose(name).and_then(|code| i32::try_from(code).ok());
        let time = |name: &str| args.get(name).and_then(time::read).unwrap_or(0);
        let batch = BatchJob {
            queue: args.loose_name("computingSite"),
            harvester: harvester.to_owned(),
            worker_id: Some(u64::try_from(args.loose("workerID")?).ok()?),
            batch_id: args.loose_name("batchID").trim().to_owned(),
            state: args.loose_name("status").to_lowercase(),
            batch_state: args.loose_name("nativeStatus"),
            exit_code: code("nativeExitCode"),
            error_code: code("errorCode").unwrap_or(0),
            message: long("diagMessage"),
            computing_element: args.loose_name("computingElement"),
            submission_host: args.loose_name("submissionHost"),
            host: args.loose_name("nodeID"),
            stdout: long("stdOut"),
            stderr: long("stdErr"),
            batch_log: long("batchLog"),
            submitted_ms: time("submitTime"),
            started_ms: time("startTime"),
            ended_ms: time("endTime"),
            ..BatchJob::default()
        };
        let listed = args.get("pandaid_list").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let numbers = listed.iter().filter_map(whole).filter_map(|number| u64::try_from(number).ok());
        let pushed = numbers.map(|number| (number::job_id(number), number::attempt(number))).collect();
        let pilot_reports = args.loose("syncLevel") == Some(1);
        (listed.len() <= LISTED_MAX).then_some(Reported { name: batch.worker()?, batch, pushed, pilot_reports })
    }

    /// Keeps what was reported before and is left out now. A report that comes after the worker's end is a late one.
    fn after(&mut self, before: &BatchJob) {
        // Otherwise another site has used the name.
        if self.batch.queue.is_empty() || self.batch.queue == before.queue {
            let is_late = before.has_ended() && !self.batch.has_ended();
            self.batch = if is_late { before.clone() } else { before.updated(&self.batch) };
        }
    }
}

/// The batch job of an attempt.
fn of_attempt(job: &JobView, attempt: u32) -> Option<&BatchJob> {
    job.batch_jobs.iter().find(|batch| batch.attempt == attempt)
}

impl PandaService {
    /// Notes who has asked for these jobs. If that fails, they run all the same, and only their leases guard them.
    pub async fn note_leases(&self, call: &Call, queue: &str, leases: &[Lease]) {
        let scheduler = call.args.loose_name("scheduler_id");
        let named = Some(call.args.loose_name("harvester_id")).filter(|name| !name.is_empty());
        let asker = BatchJob {
            queue: queue.to_owned(),
            harvester: named.unwrap_or_else(|| scheduler.strip_prefix("harvester-").unwrap_or_default().to_owned()),
            worker_id: call.args.loose("worker_id").and_then(|id| u64::try_from(id).ok()),
            computing_element: call.args.loose_name("computing_element"),
            ..BatchJob::default()
        };
        if leases.is_empty() || asker.harvester.is_empty() && asker.computing_element.is_empty() {
            return;
        }
        match tokio::time::timeout(NOTE_TIME, self.link(asker, leases)).await {
            Ok(Ok(())) => {}
            Ok(Err(fault)) => tracing::warn!(queue, fault = %fault.message, "cannot record a pilot's batch job"),
            Err(_) => tracing::warn!(queue, "cannot record a pilot's batch job within {NOTE_TIME:?}"),
        }
    }

    async fn link(&self, mut batch: BatchJob, leases: &[Lease]) -> Result<(), Fault> {
        // Like a report, this writes first and reads then. So at least one of the two sees the other.
        if let Some(name) = batch.worker() {
            let took = |lease: &Lease| Key::Took { worker: (*name).into(), job: lease.job_id, attempt: lease.attempt };
            self.node.put_batch_jobs(leases.iter().map(|lease| (took(lease), BatchJob::default())).collect()).await?;
            let known = self.node.batch_workers([name.clone()].into()).await?.remove(&name).unwrap_or_default();
            if let Some(report) = known.report.filter(|report| report.queue.is_empty() || report.queue == batch.queue) {
                batch = batch.updated(&report);
            }
        }
        let rows = leases.iter().map(|lease| row((lease.job_id, lease.attempt), Source::Lease, batch.clone()));
        self.node.put_batch_jobs(rows.collect()).await
    }

    /// Notes what a pilot's update says of its batch job. `false`: the attempt belongs to a pilot with another batch id, as
    /// when a batch system has started a pushed job twice.
    pub async fn note_update(&self, (id, attempt): (JobId, u32), args: &Args) -> bool {
        let batch_id = args.loose_name("batch_id").trim().to_owned();
        let events = args.loose("n_events").and_then(|events| u64::try_from(events).ok()).unwrap_or(0);
        if batch_id.is_empty() && events == 0 {
            return true;
        }
        // Without a leader, the update itself waits for one.
        let job = self.look(id).await.ok().flatten();
        let Some(job) = job.filter(|job| job.attempt == attempt && state_of(job).is_leased()) else { return true };
        let known = of_attempt(&job, attempt).cloned().unwrap_or_default();
        if !known.pilot_batch_id.is_empty() && !batch_id.is_empty() && known.pilot_batch_id != batch_id {
            return false;
        }
        let before = BatchJob { pilot_batch_id: known.pilot_batch_id, events: known.events, ..BatchJob::default() };
        let now = before.updated(&BatchJob { pilot_batch_id: batch_id, events, ..BatchJob::default() });
        if now != before {
            let host = Some(args.loose_name("node")).filter(|host| !host.is_empty()).unwrap_or(known.host);
            let now = BatchJob { queue: job.queue, host, ..now };
            // The next update brings the same again.
            let _ = self.node.put_batch_jobs(vec![row((id.0, attempt), Source::Pilot, now)]).await;
        }
        true
    }

    /// Takes Harvester's report. Returns for each worker whether that is done; Harvester repeats the others.
    pub async fn follow_workers(
        &self,
        caller: &Principal,
        harvester: &str,
        workers: Vec<Value>,
    ) -> Result<Vec<bool>, Fault> {
        let mut workers: Vec<_> = workers.into_iter().map(|worker| Reported::read(harvester, worker)).collect();
        let names: BTreeSet<String> = workers.iter().flatten().map(|worker| worker.name.clone()).collect();
        let before = self.node.batch_workers(names).await?;
        let mut changed: BTreeMap<String, BatchJob> = BTreeMap::new();
        for slot in &mut workers {
            let Some(mut worker) = slot.take() else { continue };
            let old = changed.get(&worker.name).or_else(|| before.get(&worker.name)?.report.as_ref()).cloned();
            if !old.iter().chain([&worker.batch]).all(|batch| caller.may_work(&batch.queue)) {
                self.node.count_rejected("queue of a worker", &caller.user);
                continue;
            }
            old.iter().for_each(|old| worker.after(old));
            if old.as_ref() != Some(&worker.batch) {
                changed.insert(worker.name.clone(), worker.batch.clone());
            }
            *slot = Some(worker);
        }
        let rows = changed.iter().map(|(name, batch)| (Key::Worker((**name).into()), batch.clone()));
        self.node.put_batch_jobs(rows.collect()).await?;
        // Most reports only repeat that a worker runs. An end may be repeated because it did not reach the jobs.
        let has_news = |worker: &Reported| {
            changed.contains_key(&worker.name) || worker.batch.has_ended() || !worker.pushed.is_empty()
        };
        let names = workers.iter().flatten().filter(|worker| has_news(worker)).map(|worker| worker.name.clone());
        let known = self.node.batch_workers(names.collect()).await?;
        let each: Vec<_> = workers.into_iter().map(|worker| self.tell_jobs(caller, worker, &known)).collect();
        Ok(futures::stream::iter(each).buffered(WORKERS_AT_ONCE).collect().await)
    }

    async fn tell_jobs(
        &self,
        caller: &Principal,
        worker: Option<Reported>,
        known: &BTreeMap<String, KnownWorker>,
    ) -> bool {
        let Some(mut worker) = worker else { return false };
        let Some(KnownWorker { report, attempts }) = known.get(&worker.name) else { return true };
        worker.batch = report.clone().unwrap_or(worker.batch);
        // A worker that was never submitted has not had the jobs that were meant for it. Harvester tries another one.
        let ends_pushed = worker.pilot_reports && worker.batch.state != "missed";
        let mut all: BTreeMap<_, _> = worker.pushed.iter().map(|&attempt| (attempt, ends_pushed)).collect();
        all.extend(attempts.iter().map(|&attempt| (attempt, true)));
        let mut done = true;
        for (attempt, ends) in all {
            done &= self.tell_job(caller, &worker.batch, attempt, ends).await.is_ok();
        }
        done
    }

    /// Shows a report with an attempt. `ends`: the attempt cannot outlast the worker.
    async fn tell_job(
        &self,
        caller: &Principal,
        batch: &BatchJob,
        (id, attempt): (u64, u32),
        ends: bool,
    ) -> Result<(), Fault> {
        let Some(shard) = JobId(id).shard().filter(|shard| shard.0 <= self.node.shards()) else { return Ok(()) };
        let Some(job) = self.look(JobId(id)).await? else { return Ok(()) };
        let runs = job.attempt == attempt && state_of(&job).is_leased();
        let known = of_attempt(&job, attempt);
        let Some(queue) = known.map(|known| &known.queue).or(runs.then_some(&job.queue)) else { return Ok(()) };
        let is_anothers = known.is_some_and(|known| {
            // Harvester pushes a job to another worker only after this one has ended.
            let is_replaced = known.worker_id.is_some() && known.worker_id != batch.worker_id && !known.has_ended();
            is_replaced || !known.harvester.is_empty() && known.harvester != batch.harvester
        });
        if is_anothers || !caller.may_work(queue) {
            return Ok(());
        }
        let shown = BatchJob { queue: queue.clone(), ..batch.clone() };
        self.node.put_batch_jobs(vec![row((id, attempt), Source::Harvester, shown)]).await?;
        if !(runs && ends && batch.has_ended()) {
            return Ok(());
        }
        // It was not the job's fault, as far as anybody knows. A success that is still on its way counts all the same.
        let (report, then) = (Some(Box::new(lost_with(batch, &job))), Some(Then::Free));
        let result = JobResult { seq: JobId(id).seq(), attempt, outcome: Outcome::Failed, report, then };
        if self.node.result(shard.0, result).await? {
            metrics::counter!("moso_panda_worker_reports_total", "status" => "lost job").increment(1);
        } else if self.holds(JobId(id), attempt).await? {
            return Err(Fault::not_leader(shard.0));
        }
        Ok(())
    }
}

fn row((job, attempt): (u64, u32), source: Source, batch: BatchJob) -> (Key, BatchJob) {
    (Key::Attempt { job, attempt, source }, BatchJob { attempt, ..batch })
}

/// The report of an attempt whose worker has ended, in PanDA's words.
fn lost_with(batch: &BatchJob, job: &JobView) -> Report {
    let BatchJob { state, message, error_code, .. } = batch;
    let text = format!("The worker was {state} while the job was {} : {message}", job.state);
    let mut errors =
        vec![("taskBuffer".into(), WORKER_DONE, cut(text.trim_end_matches([' ', ':']), TEXT_BYTES_MAX).into())];
    if *error_code != 0 {
        errors.push(("sup".into(), *error_code, cut(&format!("Diag from worker : {message}"), TEXT_BYTES_MAX).into()));
    }
    Report { errors, cpu_ms: job.cpu_ms, memory_peak_kib: job.memory_peak_kib, ..Report::default() }
}
