//! `growth`: repeats the life cycle while one size grows, each time on a new cluster. The cost of a job should stay
//! flat.

use crate::args::{Axis, Common, Growth, Lifecycle};
use crate::harness::cluster::Target;
use crate::harness::picture::{self, Panel};
use crate::harness::report::write_json;
use crate::scenarios::lifecycle;
use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt};
use moso_client::{NodeRef, SessionOptions};
use moso_proto::object::{Queue, kind};
use serde::Serialize;
use std::time::Duration;
use tokio::task::JoinSet;

/// The queue of sessions that never get a job.
const IDLE_QUEUE: &str = "bench-idle";
/// The maximum wait that a lease request may ask for.
const IDLE_WAIT: Duration = Duration::from_secs(30);
/// Maximum bytes of bodies in one submission.
const BATCH_BYTES_MAX: u32 = 4 << 20;
const OPENING: usize = 64;

#[derive(Clone, Copy, Debug, Serialize)]
struct Step {
    at: u64,
    jobs_per_s: f64,
    cpu_us_per_job: f64,
    disk_bytes_per_job: f64,
}

/// `true`: every job of every step ended exactly once.
pub async fn run(common: &Common, args: &Growth) -> Result<bool> {
    common.own_cluster("growth")?;
    let sizes = if args.sizes.is_empty() { args.axis.sizes() } else { args.sizes.clone() };
    println!("{:>12}{:>12}{:>14}{:>16}", args.axis.name(), "jobs/s", "CPU µs/job", "bytes/job");
    let mut steps = Vec::new();
    for at in sizes {
        let step = step(common, args, at).await.with_context(|| format!("{} {at}", args.axis.name()))?;
        println!("{at:>12}{:>12.0}{:>14.1}{:>16.0}", step.jobs_per_s, step.cpu_us_per_job, step.disk_bytes_per_job);
        steps.push(step);
    }
    write_json(common, &steps)?;
    if let Some(path) = &common.svg {
        let panel = |name, figure: fn(&Step) -> f64| {
            Panel::new(name, steps.iter().map(|step| ((step.at.max(1) as f64).log2(), figure(step))))
        };
        let panels = [panel("CPU, µs a job", |s| s.cpu_us_per_job), panel("jobs a second", |s| s.jobs_per_s)];
        picture::write(path, &format!("cost of a job by {}", args.axis.name()), picture::power, &panels)?;
    }
    Ok(true)
}

async fn step(common: &Common, args: &Growth, at: u64) -> Result<Step> {
    let (mut common, mut load) = (common.clone(), args.load.clone());
    let size = u32::try_from(at).context("the size is too large: the maximum is 4294967295")?;
    match args.axis {
        Axis::Shards => common.shards = vec![u16::try_from(at).context("too many shards")?],
        Axis::Queued => load = Lifecycle { jobs: size, phases: true, backlog: 0, ..load },
        Axis::Queues => load.queues = size,
        Axis::Body => {
            load.body = size as usize;
            load.batch = load.batch.min(BATCH_BYTES_MAX / size.max(1)).max(1);
        }
        Axis::Sessions => {}
    }
    // Each cluster needs a folder of its own.
    common.data = None;
    let target = Target::open(&common).await?;
    let idle = match args.axis {
        Axis::Sessions => idle_sessions(&target, size).await?,
        _ => JoinSet::new(),
    };
    let outcome = lifecycle::command(&common, &load, &target).await;
    drop(idle);
    target.close(false).await?;
    let report = outcome?.report;
    ensure!(report.ok, "{}", report.text());
    if let Some(rate) = report.rate.filter(|rate| rate.missed) {
        println!("{rate}");
    }
    Ok(Step {
        at,
        jobs_per_s: report.jobs_per_s.context("no jobs finished during the measurement")?,
        cpu_us_per_job: report.server.cpu_us_per_job.context("the nodes did not report their CPU time")?,
        disk_bytes_per_job: report.server.disk_bytes_per_job.unwrap_or(0.0),
    })
}

/// Sessions that wait for jobs that never come, each on connections of its own. Dropping the set ends them.
async fn idle_sessions(target: &Target, count: u32) -> Result<JoinSet<()>> {
    target.client().await?.put_object(kind::QUEUE, IDLE_QUEUE, &Queue::default(), None).await?;
    let open = async |number: u32| {
        let client = target.client().await?;
        let options = SessionOptions { worker: format!("idle-{number}"), node: Some(NodeRef::Index(number as usize)) };
        let session = client.session(options).await?;
        anyhow::Ok((client, session))
    };
    let mut opened = futures::stream::iter(0..count).map(open).buffer_unordered(OPENING);
    let mut waiting = JoinSet::new();
    while let Some((client, mut session)) = opened.try_next().await.context("cannot open an idle session")? {
        waiting.spawn(async move {
            // The session lives as long as its client.
            let _client = client;
            // A session that fails simply ends.
            while session.lease(&[IDLE_QUEUE], 1, IDLE_WAIT).await.is_ok() {}
        });
    }
    Ok(waiting)
}
