//! `panda`: the cost of PanDA's pilots. A cycle is three requests, as real pilots send them: get a job, report it
//! running, report it finished. Idle pilots ask an empty queue; running jobs send an occasional heartbeat.

use crate::args::{Common, Panda};
use crate::harness::cluster::namespace::LABEL;
use crate::harness::cluster::{Target, on_cluster};
use crate::harness::counter::Counter;
use crate::harness::http::{Connection, Connector};
use crate::harness::measure::histogram::{Spread, Times, encode_all};
use crate::harness::report::write_json;
use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use http::Method;
use moso_client::{Client, Submission};
use moso_proto::object::{Queue, kind};
use moso_proto::v1::TaskSpec;
use serde_json::{Value, json};
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const TASK_JOBS: u32 = 10_000;
/// Jobs requested at once by pilots that hold many.
const BULK: u32 = 200;
/// Pause of a pilot that found nothing although jobs are left.
const PAUSE: Duration = Duration::from_millis(20);
const STEPS: [&str; 3] = ["acquire", "running", "finished"];

struct Bench {
    addresses: Vec<String>,
    connector: Connector,
    /// Queues for the cycles, for running jobs, and for idle pilots.
    cycles: String,
    running: String,
    empty: String,
    old: bool,
    calls: Counter,
    finished: Counter,
    refused: Counter,
    stop: AtomicBool,
    latencies: [Times; 3],
}

#[derive(Clone, Copy)]
struct Job {
    id: u64,
    attempt: u64,
}

impl Bench {
    fn address(&self, pilot: u32) -> &str {
        &self.addresses[pilot as usize % self.addresses.len()]
    }

    async fn call(&self, connection: &mut Connection, call: &str, body: &Value) -> Result<Value> {
        self.calls.add(1);
        connection.bearer = self.connector.bearer()?;
        let mut bytes = body.to_string().into_bytes();
        if !self.old {
            let reply = connection.call(Method::POST, &format!("/api/v1/pilot/{call}"), bytes).await?;
            return serde_json::from_slice(&reply).context("the reply is not valid JSON");
        }
        let mut gzip = GzEncoder::new(Vec::with_capacity(bytes.len()), Compression::fast());
        gzip.write_all(&bytes).context("gzip")?;
        bytes = gzip.finish().context("gzip")?;
        let name = if call == "acquire_jobs" { "getJob" } else { "updateJob" };
        let reply = connection.call(Method::POST, &format!("/server/panda/{name}"), bytes).await?;
        let pairs = form_urlencoded::parse(&reply);
        Ok(Value::Object(pairs.map(|(key, value)| (key.into_owned(), Value::from(value.into_owned()))).collect()))
    }

    async fn acquire(&self, connection: &mut Connection, queue: &str, jobs: u32) -> Result<Vec<Job>> {
        let number = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
        let job = |value: &Value| Some(Job { id: number(&value["PandaID"])?, attempt: number(&value["attemptNr"])? });
        if self.old {
            let body =
                json!({"siteName": queue, "prodSourceLabel": LABEL, "node": "bench", "mem": 2000.0, "diskSpace": 0});
            return Ok(job(&self.call(connection, "acquire_jobs", &body).await?).into_iter().collect());
        }
        let body = json!({"site_name": queue, "prod_source_label": LABEL, "node": "bench", "memory": 2000,
            "disk_space": 0, "n_jobs": jobs});
        let reply = self.call(connection, "acquire_jobs", &body).await?;
        Ok(reply["data"]["jobs"].as_array().into_iter().flatten().filter_map(job).collect())
    }

    async fn update(&self, connection: &mut Connection, job: Job, state: &str) -> Result<bool> {
        let body = if self.old {
            json!({"jobId": job.id.to_string(), "state": state, "attemptNr": job.attempt, "siteName": &self.cycles,
                "node": "bench", "pilotID": "bench|PR|3", "coreCount": 1, "xml": "", "metaData": ""})
        } else {
            json!({"job_id": job.id, "job_status": state, "attempt_nr": job.attempt, "site_name": &self.cycles,
                "node": "bench", "pilot_id": "bench|PR|3", "core_count": 1})
        };
        let reply = self.call(connection, "update_job", &body).await?;
        let command = if self.old { &reply["command"] } else { &reply["data"]["command"] };
        Ok(command == "NULL")
    }

    async fn cycles(self: Arc<Self>, pilot: u32, jobs: u64, patience: Duration) -> Result<()> {
        let mut connection = self.connector.open(self.address(pilot)).await?;
        let mut progress = (0, Instant::now());
        while self.finished.get() < jobs {
            let since = Instant::now();
            let Some(&job) = self.acquire(&mut connection, &self.cycles, 1).await?.first() else {
                if progress.0 != self.finished.get() {
                    progress = (self.finished.get(), since);
                }
                ensure!(progress.1.elapsed() < patience, "no pilot got a job for {patience:?}: check --fronts");
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            self.latencies[0].record(since.elapsed());
            for (step, state) in [(1, "running"), (2, "finished")] {
                let since = Instant::now();
                if !self.update(&mut connection, job, state).await? {
                    self.refused.add(1);
                }
                self.latencies[step].record(since.elapsed());
            }
            self.finished.add(1);
        }
        Ok(())
    }

    /// Asks an empty queue, on a new connection each time.
    async fn idle(self: Arc<Self>, pilot: u32, every: Duration) -> Result<()> {
        tokio::time::sleep(every.mul_f64(rand::random::<f64>())).await;
        while !self.stop.load(Ordering::Relaxed) {
            let mut connection = self.connector.open(self.address(pilot)).await?;
            self.acquire(&mut connection, &self.empty, 1).await?;
            drop(connection);
            tokio::time::sleep(every.mul_f64(0.5 + rand::random::<f64>())).await;
        }
        Ok(())
    }

    /// Takes jobs and reports each as running once per `every`, one request at a time.
    async fn hold(self: Arc<Self>, pilot: u32, jobs: u32, every: Duration, ready: Arc<Counter>) -> Result<()> {
        let mut connection = self.connector.open(self.address(pilot)).await?;
        let mut held: Vec<Job> = Vec::with_capacity(jobs as usize);
        while held.len() < jobs as usize {
            let more = self.acquire(&mut connection, &self.running, BULK.min(jobs - held.len() as u32)).await?;
            if more.is_empty() {
                tokio::time::sleep(PAUSE).await;
            }
            held.extend(more);
        }
        ready.add(u64::from(jobs));
        let step = every / jobs.max(1);
        let mut next = tokio::time::Instant::now() + step.mul_f64(rand::random::<f64>());
        loop {
            for &job in &held {
                tokio::time::sleep_until(next).await;
                next += step;
                if self.stop.load(Ordering::Relaxed) {
                    return Ok(());
                }
                if !self.update(&mut connection, job, "running").await? {
                    self.refused.add(1);
                }
            }
        }
    }
}

/// The bodies are ones that a pilot can run.
async fn submit(client: &Client, queue: &str, jobs: u32) -> Result<()> {
    let body = json!({"panda": 1, "job": {"transformation": "http://localhost/bash-c", "jobParameters": "'true'",
        "jobName": "bench", "prodSourceLabel": LABEL, "computingSite": queue, "Files": []}});
    let body = body.to_string().into_bytes();
    for start in (0..jobs).step_by(TASK_JOBS as usize) {
        let task = TaskSpec {
            name: "panda".into(),
            queue: queue.into(),
            owner: "bench".into(),
            label: LABEL.into(),
            priority: 1_000,
            body_type: "panda".into(),
            body: body.clone().into(),
            ..TaskSpec::default()
        };
        client.submit(Submission::new(task).array(TASK_JOBS.min(jobs - start))).await.context("submission failed")?;
    }
    Ok(())
}

async fn cpu_us(common: &Common, client: &Client) -> Result<u64> {
    tokio::time::sleep(common.settle).await;
    Ok(client.cluster().await?.nodes.iter().map(|node| node.cpu_us).sum())
}

/// Waits for all tasks; the first error ends the run.
async fn all(tasks: &mut JoinSet<Result<()>>) -> Result<()> {
    while let Some(task) = tasks.join_next().await {
        task.context("a pilot failed")??;
    }
    Ok(())
}

/// Fails if a background pilot has failed, since the load would then be lower than reported.
fn check(tasks: &mut JoinSet<Result<()>>) -> Result<()> {
    tasks.try_join_next().map_or(Ok(()), |task| task.context("a pilot failed")?)
}

/// `true`: every job ended once, and no pilot was told otherwise.
pub async fn run(common: &Common, args: &Panda) -> Result<bool> {
    on_cluster(common, async |target| cycles_on(common, args, target).await).await
}

async fn cycles_on(common: &Common, args: &Panda, target: &Target) -> Result<bool> {
    let client = target.client().await?;
    let own = target.panda_addresses().await;
    let addresses = if args.panda_addresses.is_empty() { own } else { args.panda_addresses.clone() };
    ensure!(
        addresses.iter().all(|f| !f.is_empty()) && !addresses.is_empty(),
        "--fronts must specify the PanDA ports of the cluster"
    );
    let queue = Queue { lease_ttl_ms: 3 * 3_600_000, heartbeat_ms: 30 * 60_000, ..Queue::default() };
    let [cycles, running, empty] =
        ["panda-cycles", "panda-running", "panda-empty"].map(|name| target.namespace.name(name));
    for name in [&cycles, &running, &empty] {
        client.put_object(kind::QUEUE, name, &queue, None).await.context("cannot configure the queue")?;
    }
    let bench = Arc::new(Bench {
        addresses,
        connector: Connector::new(client.options())?,
        cycles,
        running,
        empty,
        old: args.old,
        calls: Counter::default(),
        finished: Counter::default(),
        refused: Counter::default(),
        stop: AtomicBool::new(false),
        latencies: Default::default(),
    });
    measure(common, args, &client, &bench).await
}

async fn measure(common: &Common, args: &Panda, client: &Client, bench: &Arc<Bench>) -> Result<bool> {
    submit(client, &bench.running, args.running).await?;
    submit(client, &bench.cycles, args.jobs + args.backlog).await?;
    let mut others = JoinSet::new();
    let ready = Arc::new(Counter::default());
    let holders = args.running.div_ceil(2_000);
    for holder in 0..holders {
        let jobs = args.running / holders + u32::from(holder < args.running % holders);
        others.spawn(bench.clone().hold(holder, jobs, args.heartbeat, ready.clone()));
    }
    let deadline = Instant::now() + common.timeout;
    while ready.get() < u64::from(args.running) {
        check(&mut others)?;
        ensure!(Instant::now() < deadline, "the running jobs were not leased in time");
        tokio::time::sleep(PAUSE).await;
    }
    for pilot in 0..args.idle_pilots {
        others.spawn(bench.clone().idle(pilot, args.idle_every));
    }
    let (calls, cpu, since) = (bench.calls.get(), cpu_us(common, client).await?, Instant::now());
    if args.jobs > 0 {
        let mut pilots = JoinSet::new();
        for pilot in 0..args.pilots {
            pilots.spawn(bench.clone().cycles(pilot, args.jobs.into(), common.timeout));
        }
        all(&mut pilots).await?;
    } else {
        tokio::time::sleep(Duration::from_secs(args.seconds)).await;
    }
    let took = since.elapsed();
    let used = cpu_us(common, client).await?.saturating_sub(cpu);
    let calls = bench.calls.get().saturating_sub(calls);
    check(&mut others)?;
    bench.stop.store(true, Ordering::Relaxed);
    others.abort_all();
    report(common, args, bench, took, calls, used)
}

fn report(common: &Common, args: &Panda, bench: &Bench, took: Duration, calls: u64, cpu_us: u64) -> Result<bool> {
    let (finished, refused) = (bench.finished.get(), bench.refused.get());
    let seconds = took.as_secs_f64();
    let (cycles_per_s, calls_per_s) = (finished as f64 / seconds, calls as f64 / seconds);
    let (cpu_us_per_call, cpu_cores) = (cpu_us as f64 / calls.max(1) as f64, cpu_us as f64 / 1e6 / seconds);
    let mut out = json!({
        "command": "panda", "dialect": if args.old { "old" } else { "v1" }, "pilots": args.pilots,
        "cycles": finished, "refused": refused, "seconds": seconds, "calls": calls,
        "cycles_per_s": cycles_per_s, "calls_per_s": calls_per_s,
        "cpu_us_per_call": cpu_us_per_call, "cpu_cores": cpu_cores,
        "backlog": args.backlog, "idle_pilots": args.idle_pilots, "running": args.running,
    });
    println!("cycles {finished} in {seconds:.1} s: {cycles_per_s:.0}/s; calls {calls}: {calls_per_s:.0}/s");
    println!("nodes' CPU {cpu_us_per_call:.1} µs a call, {cpu_cores:.3} cores");
    for (step, name) in STEPS.into_iter().enumerate() {
        let Spread { count, p50_ms, p99_ms, max_ms } = bench.latencies[step].spread();
        if count > 0 {
            println!("{name:9} p50 {p50_ms:.2} ms, p99 {p99_ms:.2} ms, max {max_ms:.2} ms");
            out[name] = json!({ "p50_ms": p50_ms, "p99_ms": p99_ms, "max_ms": max_ms });
        }
    }
    let ok = refused == 0 && finished >= u64::from(args.jobs);
    out["histograms"] = json!(encode_all(STEPS.into_iter().zip(&bench.latencies)));
    out["ok"] = ok.into();
    println!(
        "{}",
        if ok { "every job ended once" } else { "WRONG: a pilot's request was rejected, or a job did not finish" }
    );
    write_json(common, &out)?;
    Ok(ok)
}
