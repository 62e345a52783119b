//! `broken-sites`: replays a trace whose jobs may run anywhere while some sites fail every job at once, and then mends them.

use crate::args::{BrokenSites, Common};
use crate::harness::cluster::metrics::Metrics;
use crate::harness::cluster::{Target, on_cluster};
use crate::harness::http::Connector;
use crate::harness::load::task;
use crate::harness::report::write_json;
use crate::harness::workers::worker::labelled_worker;
use crate::scenarios::{choice, replay};
use anyhow::{Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use moso_bench::workload::Workload;
use moso_client::v1::{CountRequest, Selector, TaskSpec};
use moso_client::{Client, JobOutcome, Submission, Worker};
use moso_proto::exclusion::{self, Exclusion};
use moso_proto::object::{Queue, Setting, kind};
use moso_proto::setting::PROBE_EVERY_S;
use serde::Serialize;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// Submissions in flight.
const SUBMITTERS: usize = 64;
const POLL: Duration = Duration::from_millis(100);
/// The most that may be wasted, percent of all attempts, and the intervals between probes that a site may need to return.
const WASTED_MAX: f64 = 2.0;
const INTERVALS_MAX: f64 = 2.0;

#[derive(Debug, Default, Serialize)]
struct Report {
    jobs: u64,
    sites: usize,
    broken_sites: usize,
    /// Of those, the ones that were excluded when they were mended, and the sound ones that were.
    excluded: usize,
    wrongly_excluded: usize,
    failed_for_good: u64,
    failed_attempts: u64,
    failed_probes: u64,
    wasted_percent: f64,
    /// Time from the mending until the last site got work again. `None`: the trace ended before that.
    back_s: Option<f64>,
    probe_every_s: u64,
}

/// What the workers share.
#[derive(Default)]
struct Grid {
    is_mended: AtomicBool,
    finished: AtomicU64,
    failed: AtomicU64,
}

pub async fn run(common: &Common, args: &BrokenSites) -> Result<bool> {
    ensure!(
        common.connect.is_empty(),
        "`broken-sites` cannot be used with --connect or --login because it changes cluster settings"
    );
    common.dedicated_cluster("bench")?;
    let workload = replay::workload(common, args.trace.as_deref(), args.jobs)?;
    on_cluster(common, async |target| measure(common, args, target, &workload).await).await
}

async fn measure(common: &Common, args: &BrokenSites, target: &Target, workload: &Workload) -> Result<bool> {
    let (client, grid) = (target.client().await?, Arc::new(Grid::default()));
    client.put_object(kind::SETTING, PROBE_EVERY_S.name, &Setting { value: args.probe_every_s }, None).await?;
    let broken: Vec<&String> = workload.sites.iter().step_by(args.one_in as usize).collect();
    let mut workers = JoinSet::new();
    for (site, slots) in workload.sites.iter().zip(choice::slots(workload, 1)) {
        client.put_object(kind::QUEUE, site, &Queue::default(), None).await?;
        let worker = labelled_worker(&client).queue(site).slots(slots).name(format!("{site}:1"));
        workers.spawn(work(worker, broken.contains(&site), grid.clone()));
    }
    let (jobs, sites, probe_every_s) = (workload.records.len() as u64, workload.sites.len(), args.probe_every_s);
    let mut report = Report { jobs, sites, broken_sites: broken.len(), probe_every_s, ..Report::default() };
    let (start, span) = (Instant::now(), Duration::from_secs_f64(f64::from(workload.span_s()) / args.speedup));
    let mending = async {
        sleep_until(start + span * 2 / 3).await;
        mend(&client, &grid, &broken, start + span, &mut report).await
    };
    tokio::try_join!(submit(&client, workload, start, args.speedup), mending)?;
    let deadline =
        Instant::now() + common.timeout + Duration::from_secs_f64(f64::from(workload.quiet_s()) / args.speedup);
    let all = CountRequest { selector: Some(Selector::default()), by_queue: true, ..CountRequest::default() };
    while client.count_live(all.clone()).await?.iter().any(|live| live.waiting + live.ready + live.running > 0) {
        ensure!(Instant::now() < deadline, "not all jobs have ended");
        sleep(POLL * 5).await;
    }
    ensure!(workers.try_join_next().is_none(), "a worker exited early");
    let (finished, failed) = (grid.finished.load(Relaxed), grid.failed.load(Relaxed));
    (report.failed_for_good, report.failed_attempts) = (jobs.saturating_sub(finished), failed);
    report.wasted_percent = 100.0 * failed.saturating_sub(report.failed_probes) as f64 / (finished + failed) as f64;
    println!("{}", report.text());
    write_json(common, &report)?;
    let is_back = report.back_s.is_some_and(|back_s| back_s <= INTERVALS_MAX * probe_every_s as f64);
    Ok(finished == jobs && report.wrongly_excluded == 0 && report.wasted_percent < WASTED_MAX && is_back)
}

async fn work(worker: Worker, is_broken: bool, grid: Arc<Grid>) -> moso_client::Result<()> {
    let run = move |job: moso_client::Job| {
        let grid = grid.clone();
        async move {
            if is_broken && !grid.is_mended.load(Relaxed) {
                grid.failed.fetch_add(1, Relaxed);
                return JobOutcome::failed("exe", 1, "the site is broken");
            }
            sleep(Duration::from_micros(job.body.first_chunk().map_or(0, |us| u64::from_le_bytes(*us)))).await;
            grid.finished.fetch_add(1, Relaxed);
            JobOutcome::finished()
        }
    };
    worker.run(run).await.map(drop)
}

/// Submits each job when it is due, with the default number of attempts. Its body is its run time.
async fn submit(client: &Client, workload: &Workload, start: Instant, speedup: f64) -> Result<()> {
    let replayed = |recorded_s: u32| Duration::from_secs_f64(f64::from(recorded_s) / speedup);
    let one = async |record: &moso_bench::workload::Record| {
        sleep_until(start + replayed(record.submit_s)).await;
        let body = (replayed(record.run_s).as_micros() as u64).to_le_bytes().to_vec().into();
        let (owner, group) = (format!("user-{:03}", record.user), format!("group-{:02}", record.group));
        client.submit(Submission::new(TaskSpec { owner, group, body, ..task("*") }).array(1)).await.map(drop)
    };
    Ok(futures::stream::iter(&workload.records).map(one).buffer_unordered(SUBMITTERS).try_collect().await?)
}

/// Mends the broken sites, and waits until none is excluded.
async fn mend(client: &Client, grid: &Grid, broken: &[&String], until: Instant, report: &mut Report) -> Result<()> {
    let excluded = async || client.find_objects::<Exclusion>(exclusion::KIND).await;
    let is_broken = |(name, _): &&(String, Exclusion)| broken.iter().any(|site| *site == exclusion::split(name).0);
    let before = excluded().await?;
    report.excluded = before.iter().filter(is_broken).count();
    report.wrongly_excluded = before.len() - report.excluded;
    let connector = Connector::new(client.options())?;
    for node in client.cluster().await?.nodes {
        report.failed_probes += Metrics::read_with(&connector, &node.http).await?.get("moso_probes_total") as u64;
    }
    grid.is_mended.store(true, Relaxed);
    let mended = Instant::now();
    while !excluded().await?.is_empty() && Instant::now() < until {
        sleep(POLL).await;
    }
    report.back_s = excluded().await?.is_empty().then(|| mended.elapsed().as_secs_f64());
    Ok(())
}

impl Report {
    fn text(&self) -> String {
        let Report { jobs, sites, broken_sites, excluded, wrongly_excluded, failed_for_good, .. } = self;
        let Report { failed_attempts, failed_probes, wasted_percent, back_s, probe_every_s, .. } = self;
        let back = back_s.map_or("not all back when the trace ended".into(), |s| format!("all back after {s:.1} s"));
        format!(
            "{jobs} jobs at {sites} sites, {broken_sites} of them broken\n\
             excluded: {excluded} broken sites, {wrongly_excluded} others\n\
             failed for good: {failed_for_good} jobs\n\
             failed attempts: {failed_attempts}, of which {failed_probes} were probes; {wasted_percent:.2} % were wasted\n\
             the mended sites were {back}, with a probe every {probe_every_s} s"
        )
    }
}
