//! Makes a history of ended jobs, as nodes write it, to find out how large it is and how fast queries are.

use anyhow::Result;
use moso_base::clock::day_of;
use moso_parquet::{Day, Layout, Row};
use moso_proto::history::day_folder;
use moso_proto::v1::{ErrorPair, JobView, Needs};
use moso_proto::{JobState, ShardId};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

const DAY_MS: u64 = 86_400_000;
/// Jobs of tasks that begin late on a day run for less than this.
const LATE_MS: u64 = 600_000;
const QUEUES: u32 = 1_000;
const WORKERS: u32 = 200;
const USERS: u32 = 1_500;
/// Maximum number of jobs in a task.
const TASK: f64 = 10_000.0;
/// Queues in which the jobs of a task run.
const PLACES: u32 = 8;
const FAILED: f64 = 0.08;
const RUN_MEDIAN_MS: f64 = 2_400_000.0;
const ERRORS: [(&str, i32, &str); 8] = [
    ("exe", 65, "reconstruction failed: no output file"),
    ("exe", 139, "ended by signal 11"),
    ("pilot", 1_099, "cannot stage in data18_13TeV/AOD.#.root.1: connection timed out"),
    ("pilot", 1_137, "cannot stage out HITS.#.pool.root.1: permission denied"),
    ("pilot", 1_212, "the job used # MiB of memory, more than allowed"),
    ("pilot", 1_305, "cannot run the payload: exit code 1"),
    ("worker", 100, "the worker was lost"),
    ("ddm", 200, "no replica of user.ann:log.#.tgz"),
];

/// Make a history of ended jobs that resemble those of a grid.
#[derive(clap::Args)]
pub struct Options {
    folder: PathBuf,
    /// Days until now.
    #[arg(long, default_value_t = 30)]
    days: u16,
    /// Jobs that end on a day.
    #[arg(long, default_value_t = 1_000_000)]
    jobs: u64,
    #[arg(long, default_value_t = 6)]
    shards: u16,
}

pub fn run(options: &Options) -> Result<()> {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64;
    let (next, files) = (AtomicU64::new(0), u64::from(options.days) * u64::from(options.shards));
    let make = || -> Result<()> {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= files {
                return Ok(());
            }
            let shard = (number % u64::from(options.shards)) as u16 + 1;
            let day = day_of(now_ms) - (number / u64::from(options.shards)) as u16;
            let mut rows = Vec::new();
            for job in jobs(day, shard, options.jobs / u64::from(options.shards), now_ms) {
                Row::push(&mut rows, &job);
            }
            let folder = options.folder.join(day_folder(u64::from(day) * DAY_MS));
            Day::new(folder, 1).add(&mut rows, Layout::Shards, &mut || Ok(()))?;
        }
    };
    std::thread::scope(|scope| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let makers: Vec<_> = (0..cores).map(|_| scope.spawn(make)).collect();
        makers.into_iter().try_for_each(|maker| maker.join().expect("a maker does not panic"))
    })
}

/// The jobs that ended in a shard on a day, in this order.
fn jobs(day: u16, shard: u16, count: u64, now_ms: u64) -> Vec<JobView> {
    let mut rng = SmallRng::seed_from_u64(u64::from(day) << 16 | u64::from(shard));
    let (start_ms, end_ms) = (u64::from(day) * DAY_MS, ((u64::from(day) + 1) * DAY_MS).min(now_ms));
    let (mut jobs, mut seq) = (Vec::new(), u64::from(day) * count * 2);
    while (jobs.len() as u64) < count {
        let ready_ms = start_ms + rng.random_range(0..end_ms - start_ms - LATE_MS);
        let task = task(&mut rng, ShardId(shard).id(seq), ready_ms);
        let (size, place) = (TASK.powf(rng.random()) as u64, rng.random_range(0..QUEUES));
        for number in 0..size.min(count - jobs.len() as u64) {
            seq += 1;
            let mut job = JobView { job_id: ShardId(shard).id(seq), ..task.clone() };
            // The jobs of a task run side by side, and all end on this day.
            job.leased_ms = job.ready_ms + 60_000 + number * 700 + rng.random_range(0..5_000);
            job.leased_ms = job.leased_ms.min(end_ms - rng.random_range(1_000..LATE_MS));
            let queue = (place + rng.random_range(0..PLACES)) % QUEUES;
            end(&mut rng, &mut job, queue, end_ms);
            jobs.push(job);
        }
        seq += 1;
    }
    jobs.sort_by_key(|job| job.ended_ms);
    jobs
}

/// What the jobs of a task have in common.
fn task(rng: &mut SmallRng, task_id: u64, ready_ms: u64) -> JobView {
    // A few users have most of the work.
    let user = f64::from(USERS).powf(rng.random()) as u32;
    let (label, share) = if user.is_multiple_of(3) { ("managed", "Production") } else { ("user", "Analysis") };
    let cores = if label == "managed" { 8 } else { 1 };
    JobView {
        task_id,
        owner: format!("user{user:04}"),
        group: format!("group{:02}", user % 28),
        share: share.into(),
        label: label.into(),
        priority: rng.random_range(0..10) * 100,
        needs: Some(Needs { cores, memory_mib: cores * 2_000, ..Needs::default() }),
        created_ms: ready_ms,
        ready_ms,
        ..JobView::default()
    }
}

/// Lets a leased job run and end.
fn end(rng: &mut SmallRng, job: &mut JobView, queue: u32, end_ms: u64) {
    // Nearly normal, so run times are nearly log-normal.
    let spread: f64 = (0..4).map(|_| rng.random::<f64>() - 0.5).sum::<f64>() * 1.7;
    let run_ms = (RUN_MEDIAN_MS * (1.2 * spread).exp()) as u64;
    job.started_ms = (job.leased_ms + rng.random_range(500..30_000)).min(end_ms - 1);
    job.ended_ms = (job.started_ms + run_ms).min(end_ms - 1 - rng.random_range(0..1_000));
    job.started_ms = job.started_ms.min(job.ended_ms);
    job.cpu_ms = (job.ended_ms - job.started_ms) * rng.random_range(80..98) / 100;
    job.memory_peak_kib = rng.random_range(900_000..2_100_000);
    (job.queue, job.attempt) = (format!("SITE-{queue:04}_MCORE"), 1);
    job.worker = format!("wn{:03}.site-{queue:04}.example.org", rng.random_range(0..WORKERS));
    let failed = rng.random_bool(FAILED);
    job.state = if failed { JobState::Failed } else { JobState::Finished }.to_string();
    if failed {
        let (source, code, text) = ERRORS[(ERRORS.len() as f64).powf(rng.random()) as usize % ERRORS.len()];
        let text = text.replace('#', &rng.random_range(0..1_000_000).to_string());
        job.exit_code = 1;
        job.errors = vec![ErrorPair { source: source.into(), code, text }];
    }
}
