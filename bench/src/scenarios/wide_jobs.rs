//! `wide-jobs`: how many cores are used, and how long jobs wait, if some need many cores and the others one.
//!
//! Whenever a job starts, a new one of a random kind is submitted, so there is always work for every core. No job names its
//! wall time, so none may fill the room that a worker keeps.

use crate::args::{Common, WideJobs};
use crate::harness::cluster::{Target, on_cluster};
use crate::harness::load::task;
use crate::harness::report::write_json;
use crate::harness::workers::worker::labelled_worker;
use anyhow::{Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use moso_client::v1::{Needs, Resources, TaskSpec};
use moso_client::{Client, Job, JobOutcome, Submission};
use moso_proto::object::{Queue, kind};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use serde::Serialize;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const QUEUE: &str = "wide-jobs";
/// Submissions in flight.
const SUBMITTERS: usize = 16;
/// The least part of the cores that must be used, percent, and how many times longer wide jobs may wait.
const USED_MIN: f64 = 95.0;
const WAIT_RATIO_MAX: f64 = 3.0;

/// A job, with times since the start.
#[derive(Clone, Copy)]
struct Entry {
    cores: u32,
    submitted: Duration,
    run: Duration,
    started: Option<Duration>,
}

/// What submitters and workers share.
struct Grid {
    start: Instant,
    jobs: Mutex<Vec<Entry>>,
    /// One permit for each job that is to be submitted.
    room: Semaphore,
}

#[derive(Debug, Serialize)]
struct Report {
    cores_used_percent: f64,
    narrow: Kind,
    wide: Kind,
}

#[derive(Debug, Serialize)]
struct Kind {
    started: usize,
    /// It counts the jobs that still wait at the end too.
    mean_wait_s: f64,
    longest_wait_s: f64,
}

pub async fn run(common: &Common, args: &WideJobs) -> Result<bool> {
    ensure!(args.wide <= args.cores, "--wide {} is more than the {} cores of a worker", args.wide, args.cores);
    on_cluster(common, async |target| measure(common, args, target).await).await
}

async fn measure(common: &Common, args: &WideJobs, target: &Target) -> Result<bool> {
    let client = target.client().await?;
    let queue = target.namespace.name(QUEUE);
    client.put_object(kind::QUEUE, &queue, &Queue::default(), None).await?;
    let room = Semaphore::new((args.workers * args.waiting) as usize);
    let (grid, mut workers) = (Arc::new(Grid { start: Instant::now(), jobs: Mutex::default(), room }), JoinSet::new());
    for number in 0..args.workers {
        let (machine, grid) = (Resources { cores: args.cores, ..Resources::default() }, grid.clone());
        let worker = labelled_worker(&client).queue(&queue).machine(machine).name(format!("machine-{number}:1"));
        workers.spawn(worker.run(move |job| grid.clone().work(job)));
    }
    let (from, to) = (Duration::from_secs_f64(args.seconds / 4.0), Duration::from_secs_f64(args.seconds * 1.25));
    tokio::select! {
        submitted = grid.submit(&client, &queue, args, common.seed) => submitted?,
        Some(ended) = workers.join_next() => drop(ended??),
        () = sleep(to) => {}
    }
    let report = Report::of(&grid.jobs(), args, from, to);
    println!("{}", report.text(args));
    write_json(common, &report)?;
    Ok(report.cores_used_percent >= USED_MIN && report.wide.mean_wait_s <= WAIT_RATIO_MAX * report.narrow.mean_wait_s)
}

impl Grid {
    fn jobs(&self) -> std::sync::MutexGuard<'_, Vec<Entry>> {
        self.jobs.lock().expect("nothing panics while it has the jobs")
    }

    async fn submit(&self, client: &Client, queue: &str, args: &WideJobs, seed: u64) -> Result<()> {
        let weight = f64::from(args.wide_percent) / f64::from(args.wide);
        let (mut rng, wide) = (StdRng::seed_from_u64(seed), weight / (weight + f64::from(100 - args.wide_percent)));
        let drawn = std::iter::repeat_with(|| {
            (if rng.random_bool(wide) { args.wide } else { 1 }, args.run.mul_f64(rng.random_range(0.5..1.5)))
        });
        let one = async |(cores, run): (u32, Duration)| {
            self.room.acquire().await?.forget();
            let number = {
                let mut jobs = self.jobs();
                jobs.push(Entry { cores, submitted: self.start.elapsed(), run, started: None });
                jobs.len() as u64 - 1
            };
            let (needs, body) = (Some(Needs { cores, ..Needs::default() }), number.to_le_bytes().to_vec().into());
            client.submit(Submission::new(TaskSpec { needs, body, ..task(queue) }).array(1)).await?;
            Ok(())
        };
        futures::stream::iter(drawn).map(one).buffer_unordered(SUBMITTERS).try_collect().await
    }

    async fn work(self: Arc<Self>, job: Job) -> JobOutcome {
        let number = job.body.first_chunk().map_or(u64::MAX, |number| u64::from_le_bytes(*number));
        let run = self.jobs().get_mut(number as usize).map(|entry| {
            entry.started = Some(self.start.elapsed());
            entry.run
        });
        self.room.add_permits(1);
        sleep(run.unwrap_or_default()).await;
        JobOutcome::finished()
    }
}

impl Report {
    fn of(jobs: &[Entry], args: &WideJobs, from: Duration, to: Duration) -> Report {
        let used = |job: &Entry| {
            let ran = job.started.map(|started| (started + job.run).min(to).saturating_sub(started.max(from)));
            ran.unwrap_or_default().as_secs_f64() * f64::from(job.cores)
        };
        let offered = (to - from).as_secs_f64() * f64::from(args.workers * args.cores);
        let kind = |cores: u32| {
            let those = || jobs.iter().filter(move |job| job.cores == cores && job.started.is_none_or(|at| at >= from));
            let waits = || those().map(|job| job.started.unwrap_or(to).saturating_sub(job.submitted).as_secs_f64());
            Kind {
                started: those().filter(|job| job.started.is_some()).count(),
                mean_wait_s: waits().sum::<f64>() / those().count().max(1) as f64,
                longest_wait_s: waits().fold(0.0, f64::max),
            }
        };
        Report {
            cores_used_percent: 100.0 * jobs.iter().map(used).sum::<f64>() / offered,
            narrow: kind(1),
            wide: kind(args.wide),
        }
    }

    fn text(&self, args: &WideJobs) -> String {
        let line = |cores: u32, Kind { started, mean_wait_s, longest_wait_s }: &Kind| {
            format!(
                "{cores}-core jobs: {started} started; they waited {mean_wait_s:.2} s, at most {longest_wait_s:.2} s"
            )
        };
        let (narrow, wide) = (line(1, &self.narrow), line(args.wide, &self.wide));
        let (used, ratio) = (self.cores_used_percent, self.wide.mean_wait_s / self.narrow.mean_wait_s);
        format!("{narrow}\n{wide}\n{used:.1} % of the cores were used; wide jobs waited {ratio:.2} times as long")
    }
}
