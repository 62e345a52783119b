//! PanDA's pilots. A job takes three requests, as real pilots send them: get it, report it running, report it finished.

use crate::args::Plant;
use crate::cluster::http::{Connection, Connector};
use crate::cluster::namespace::LABEL;
use crate::driver::counter::Counter;
use crate::driver::draw::Dice;
use crate::driver::latency::Step;
use crate::driver::ledger::{Destiny, End};
use crate::driver::run::Run;
use crate::driver::work::{Leased, Started};
use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use http::Method;
use moso_client::v1::TaskSpec;
use moso_client::{Client, Submission};
use serde_json::{Value, json};
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const TASK_JOBS: u32 = 10_000;
/// Jobs requested at once by pilots that hold many.
const BULK: u32 = 200;
/// Pause of a pilot that found no job.
const PAUSE: Duration = Duration::from_millis(20);

pub struct Pilots {
    pub run: Arc<Run>,
    pub addresses: Vec<String>,
    pub connector: Connector,
    /// Use the protocol of pilot 3.11 and earlier.
    pub is_old: bool,
    pub calls: Counter,
    /// Pilots take jobs until so many have ended.
    pub goal: u64,
    /// Jobs that a pilot has asked for and not yet reported as finished.
    pub under_way: Arc<()>,
}

/// The ID of a job and the number of its attempt.
type Lease = (u64, u64);

impl Pilots {
    /// Submits arrays of jobs that a pilot could run. Their names hold their numbers.
    pub async fn submit(&self, client: &Client, queue: &str, jobs: u32, destiny: Destiny) -> Result<()> {
        // Each kind of planted damage needs a task of its own.
        let size = jobs.div_ceil(4).clamp(1, TASK_JOBS);
        for start in (0..jobs).step_by(size as usize) {
            let (number, jobs) = (self.run.loads.next(), size.min(jobs - start));
            let send = |plant| async move {
                let parameters =
                    if plant == Some(Plant::Payload) { "'false'".to_owned() } else { self.parameters(number) };
                let job = json!({"transformation": "http://localhost/bash-c", "jobParameters": parameters,
                    "jobName": number.to_string(), "prodSourceLabel": LABEL, "computingSite": queue, "Files": []});
                let body = json!({"panda": 1, "job": job}).to_string().into();
                let task = TaskSpec { body_type: "panda".into(), body, ..super::plain::task(queue) };
                Ok((client.submit(Submission::new(task).array(jobs)).await?.first_job_id, ()))
            };
            self.run.submit((number, jobs), destiny, send).await.context("a submission failed")?;
        }
        Ok(())
    }

    fn parameters(&self, task: u64) -> String {
        format!("'true {}'", Dice::new(self.run.seed, &[task]).below(u32::MAX))
    }

    async fn connect(&self, pilot: u32) -> Result<Connection> {
        self.connector.open(&self.addresses[pilot as usize % self.addresses.len()]).await
    }

    async fn call(&self, connection: &mut Connection, [call, old_call]: [&str; 2], body: &Value) -> Result<Value> {
        self.calls.add(1);
        connection.bearer = self.connector.bearer()?;
        if !self.is_old {
            let reply =
                connection.call(Method::POST, &format!("/api/v1/pilot/{call}"), body.to_string().into()).await?;
            return Ok(serde_json::from_slice::<Value>(&reply).context("the reply is not valid JSON")?["data"].take());
        }
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(body.to_string().as_bytes())?;
        let reply = connection.call(Method::POST, &format!("/server/panda/{old_call}"), gzip.finish()?).await?;
        Ok(form_urlencoded::parse(&reply).into_owned().collect())
    }

    async fn acquire(
        &self,
        connection: &mut Connection,
        queue: &str,
        jobs: u32,
    ) -> Result<Vec<(Lease, Option<Started>)>> {
        let body = match self.is_old {
            true => {
                json!({"siteName": queue, "prodSourceLabel": LABEL, "node": "bench", "mem": 2000.0, "diskSpace": 0})
            }
            false => json!({"site_name": queue, "prod_source_label": LABEL, "node": "bench", "memory": 2000,
                "disk_space": 0, "n_jobs": jobs}),
        };
        let reply = self.call(connection, ["acquire_jobs", "getJob"], &body).await?;
        let jobs = reply["jobs"].as_array().map_or(std::slice::from_ref(&reply), Vec::as_slice);
        Ok(jobs.iter().filter_map(|job| self.start(job)).collect())
    }

    fn start(&self, job: &Value) -> Option<(Lease, Option<Started>)> {
        let number = |key: &str| job[key].as_u64().or_else(|| job[key].as_str()?.parse().ok());
        let (id, attempt, task) = (number("PandaID")?, number("attemptNr")?, number("jobName"));
        let key = task.map(|task| (task, self.run.ledger.lock().index_of(task, id).unwrap_or(u32::MAX)));
        let is_intact = task.is_some_and(|task| job["jobPars"] == self.parameters(task));
        Some(((id, attempt), self.run.start_job(Leased { id, key, is_intact, ..Leased::default() })))
    }

    /// Returns whether the pilot may go on.
    async fn update(
        &self,
        connection: &mut Connection,
        queue: &str,
        (id, attempt): Lease,
        state: &str,
    ) -> Result<bool> {
        let body = match self.is_old {
            true => json!({"jobId": id.to_string(), "state": state, "attemptNr": attempt, "siteName": queue,
                "node": "bench", "pilotID": "bench|PR|3", "coreCount": 1, "xml": "", "metaData": ""}),
            false => json!({"job_id": id, "job_status": state, "attempt_nr": attempt, "site_name": queue,
                "node": "bench", "pilot_id": "bench|PR|3", "core_count": 1}),
        };
        Ok(self.call(connection, ["update_job", "updateJob"], &body).await?["command"] == "NULL")
    }

    async fn timed<T>(&self, step: Step, call: impl Future<Output = T>) -> T {
        let (since, reply) = (self.run.now(), call.await);
        self.run.latencies.record(step, since, self.run.now());
        reply
    }

    /// Runs one job after another on one connection.
    pub async fn cycle(self: Arc<Self>, pilot: u32, queue: String) -> Result<()> {
        let (run, mut connection) = (&self.run, self.connect(pilot).await?);
        run.sleep_until(Duration::ZERO).await;
        while run.tally().ended < self.goal {
            let (_under_way, since) = (self.under_way.clone(), run.now());
            let Some((lease, started)) = self.acquire(&mut connection, &queue, 1).await?.pop() else {
                sleep(PAUSE).await;
                continue;
            };
            run.latencies.record(Step::Acquire, since, run.now());
            let runs = self.timed(Step::Running, self.update(&mut connection, &queue, lease, "running")).await?;
            let ended = self.timed(Step::Finished, self.update(&mut connection, &queue, lease, "finished")).await?;
            started
                .into_iter()
                .for_each(|job| run.end_job(job, if runs && ended { End::Finished } else { End::Stopped }));
            run.recorded([lease.0]);
        }
        Ok(())
    }

    /// Asks an empty queue, on a new connection each time.
    pub async fn idle(self: Arc<Self>, pilot: u32, queue: String, every: Duration) -> Result<()> {
        sleep(every.mul_f64(rand::random())).await;
        loop {
            self.acquire(&mut self.connect(pilot).await?, &queue, 1).await?;
            sleep(every.mul_f64(0.5 + rand::random::<f64>())).await;
        }
    }

    /// Takes jobs and reports each as running once per `every`, one request at a time.
    pub async fn hold(self: Arc<Self>, pilot: u32, queue: String, jobs: u32, every: Duration) -> Result<()> {
        let (mut connection, mut held) = (self.connect(pilot).await?, Vec::new());
        while let wanted @ 1.. = jobs - held.len() as u32 {
            let more = self.acquire(&mut connection, &queue, BULK.min(wanted)).await?;
            if more.is_empty() {
                sleep(PAUSE).await;
            }
            held.extend(more);
        }
        let step = every / jobs;
        let mut next = tokio::time::Instant::now() + step.mul_f64(rand::random());
        for at in (0..held.len()).cycle() {
            tokio::time::sleep_until(next).await;
            next += step;
            if !self.update(&mut connection, &queue, held[at].0, "running").await? {
                held[at].1.take().into_iter().for_each(|job| self.run.end_job(job, End::Stopped));
            }
        }
        Ok(())
    }
}
