//! `typed`: compares the rate of the typed API with that of `lifecycle`, in alternating runs on one cluster.

pub mod failures;
mod load;

use super::lifecycle;
use crate::args::{Common, Lifecycle, Typed};
use crate::harness::cluster::{Target, on_cluster};
use crate::harness::load::{make_queues, queue_names};
use crate::harness::report::write_json;
use crate::harness::run::Run;
use anyhow::{Result, ensure};
use moso_client::Client;
use moso_proto::object::Queue;
use nix::time::ClockId;
use serde::Serialize;
use std::fmt;
use std::time::{Duration, Instant};

/// Maximum size of all bodies of a run, in bytes, which bounds the disk space that a fast machine needs.
const RUN_BYTES_MAX: usize = 256 << 20;

#[derive(Clone, Copy)]
enum Api {
    Lifecycle,
    Typed,
}

#[derive(Serialize)]
struct Measured {
    jobs_per_s: f64,
    generator_cpu_us_per_job: f64,
    nodes_cpu_us_per_job: f64,
}

impl fmt::Display for Measured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>18.0}{:>11.1}{:>8.1}", self.jobs_per_s, self.generator_cpu_us_per_job, self.nodes_cpu_us_per_job)
    }
}

#[derive(Serialize)]
struct Round {
    lifecycle: Measured,
    typed: Measured,
    percent: f64,
}

#[derive(Serialize)]
struct Comparison {
    batch: u32,
    jobs: u32,
    rounds: Vec<Round>,
    median_percent: f64,
}

/// Returns whether the typed API reached the target at every batch size.
pub async fn run(common: &Common, args: &Typed) -> Result<bool> {
    ensure!(common.connect.is_empty(), "typed starts its own cluster and cannot be used with --connect or --login");
    on_cluster(common, async |target| {
        let queues = queue_names(&target.namespace.name("bench"), args.load(1, 1).queues);
        let (client, workers) = (target.client().await?, target.client().await?);
        make_queues(&Run::new(client.clone(), None), &queues, &Queue::default()).await?;
        let (bench, mut batches) = (Bench { common, target, client, workers, queues }, Vec::new());
        for &batch in &args.batch {
            batches.push(bench.compare(args, batch).await?);
        }
        let ok = batches.iter().all(|batch| batch.median_percent >= args.target);
        write_json(common, &serde_json::json!({ "command": "typed", "ok": ok, "batches": batches }))?;
        Ok(ok)
    })
    .await
}

struct Bench<'a> {
    common: &'a Common,
    target: &'a Target,
    client: Client,
    workers: Client,
    queues: Vec<String>,
}

impl Bench<'_> {
    async fn compare(&self, args: &Typed, batch: u32) -> Result<Comparison> {
        let load = self.warm_up(args, batch).await?;
        println!("\n{}; CPU time in µs per job", load.describe());
        println!("  lifecycle jobs/s  generator   nodes      typed jobs/s  generator   nodes    ratio");
        let (measure, mut rounds) = (|api| self.measure(api, &load), Vec::new());
        for round in 0..args.rounds {
            // The APIs take turns to go first, since a run also pays for what the nodes have left to do of the last.
            let (lifecycle, typed) = if round % 2 == 0 {
                (measure(Api::Lifecycle).await?, measure(Api::Typed).await?)
            } else {
                let typed = measure(Api::Typed).await?;
                (measure(Api::Lifecycle).await?, typed)
            };
            let percent = 100.0 * typed.jobs_per_s / lifecycle.jobs_per_s;
            println!("{lifecycle}{typed}{percent:>7.1} %");
            rounds.push(Round { lifecycle, typed, percent });
        }
        let median_percent = median(rounds.iter().map(|round| round.percent).collect());
        let verdict = if median_percent >= args.target { "PASS" } else { "FAIL" };
        println!("{verdict}: the median ratio is {median_percent:.1} %, and the target is {} %", args.target);
        Ok(Comparison { batch, jobs: load.jobs, rounds, median_percent })
    }

    /// Runs both APIs, and returns a load that takes about as long as `--run`.
    async fn warm_up(&self, args: &Typed, batch: u32) -> Result<Lifecycle> {
        let mut load = args.load(batch, batch * 16);
        loop {
            let rate = self.measure(Api::Lifecycle, &load).await?.jobs_per_s;
            let jobs = ((rate * args.run.as_secs_f64()) as u32).min((RUN_BYTES_MAX / args.body) as u32);
            // The rate of a much shorter run is dominated by opening its sessions.
            if jobs <= 3 * load.jobs {
                self.measure(Api::Typed, &load).await?;
                return Ok(args.load(batch, jobs.max(load.jobs).next_multiple_of(batch)));
            }
            load.jobs = jobs / 2;
        }
    }

    async fn measure(&self, api: Api, load: &Lifecycle) -> Result<Measured> {
        let own_cpu = || ClockId::CLOCK_PROCESS_CPUTIME_ID.now().map(Duration::from);
        let run = Run::new(self.client.clone(), None);
        let (nodes_before, own_before, started) = (self.target.cpu_time().await?, own_cpu()?, Instant::now());
        match api {
            Api::Lifecycle => _ = lifecycle::drive(self.common, load, &run, &self.queues).await,
            Api::Typed => load::drive(self.common, load, &run, &self.queues, &self.workers).await,
        }
        // A typed worker's last results are known to be recorded only when it has returned.
        run.end().await?;
        let per_job = |cpu: Duration| cpu.as_secs_f64() * 1e6 / f64::from(load.jobs);
        let measured = Measured {
            jobs_per_s: lifecycle::rate(load.jobs.into(), started),
            generator_cpu_us_per_job: per_job(own_cpu()? - own_before),
            nodes_cpu_us_per_job: per_job(self.target.cpu_time().await? - nodes_before),
        };
        let balance = run.ledger.balance();
        ensure!(
            balance.ended() == u64::from(load.jobs) && balance.problems().count() == 0,
            "not every job ended exactly once: {balance:?}"
        );
        Ok(measured)
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}
