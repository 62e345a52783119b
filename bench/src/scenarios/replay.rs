//! `replay`: submits the jobs of a trace, faster than recorded, to workers at every site; on request while nodes are
//! killed.

use crate::args::{Common, Replay};
use crate::harness::cluster::Target;
use crate::harness::ledger::Ending;
use crate::harness::load::{make_queues, task};
use crate::harness::mark::{Bodies, Mark};
use crate::harness::measure::monitor::Monitor;
use crate::harness::outcome::{Outcome, conclude, report_on};
use crate::harness::report::Report;
use crate::harness::run::Run;
use crate::harness::workers::holder::{JobPlan, Plan, hold};
use anyhow::{Result, ensure};
use moso_bench::swf;
use moso_bench::workload::{self, Workload};
use moso_client::Submission;
use moso_client::v1::{Needs, RetryPolicy, TaskSpec};
use moso_proto::object::{Queue, QueueState};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;

const JOBS: u32 = 200_000;
/// Attempts of a job, enough that killed nodes do not use them up.
const ATTEMPTS: u32 = 16;
const DAY_MS: f64 = 86_400_000.0;

/// A grid in which jobs have to wait.
pub struct Grid {
    /// Jobs that each site runs at once.
    pub slots: Vec<usize>,
    /// Whether every job may run at any site.
    pub any: bool,
}

impl Grid {
    /// Closes every other site for the first day of the trace.
    async fn close_half(&self, run: &Run, sites: &[String], speedup: f64) -> Result<()> {
        let half: Vec<String> = sites.iter().step_by(2).cloned().collect();
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let until_ms = now_ms + (DAY_MS / speedup) as u64;
        make_queues(run, &half, &Queue { state: QueueState::Paused, until_ms, ..Queue::default() }).await
    }
}

pub fn workload(common: &Common, trace: Option<&Path>, jobs: Option<u32>) -> Result<Workload> {
    let Some(path) = trace else {
        return Ok(workload::draw(jobs.unwrap_or(JOBS), common.seed));
    };
    let swf::Trace { mut workload, broken } = swf::read_file(path)?;
    if broken.lines > 0 {
        eprintln!("{} invalid lines were skipped:", broken.lines);
        broken.first.iter().for_each(|line| eprintln!("  {line}"));
    }
    if let Some(jobs) = jobs {
        workload.truncate(jobs as usize);
    }
    Ok(workload)
}

pub async fn run(common: &Common, args: &Replay) -> Result<bool> {
    ensure!(
        args.kill_every.is_none() || common.connect.is_empty(),
        "--kill-every cannot be used with --connect or --login because it kills nodes"
    );
    // The trace is read before a cluster is started, so that a mistake is reported at once.
    let workload = Arc::new(workload(common, args.trace.as_deref(), args.jobs)?);
    let measure = async |target: &Target| command(common, args, target, workload.clone(), None).await;
    report_on(common, &title(args, &workload), measure).await
}

pub fn title(args: &Replay, workload: &Workload) -> String {
    format!(
        "replay: {}, {} records at {} sites over {:.1} days, {}-fold, {} times faster (about {:.0} s)",
        workload.name,
        workload.records.len(),
        workload.sites.len(),
        f64::from(workload.span_s()) / 86_400.0,
        args.amplify,
        args.speedup,
        f64::from(workload.span_s()) / args.speedup
    )
}

/// `grid`: limits the sites' room.
pub async fn command(
    common: &Common,
    args: &Replay,
    target: &Target,
    workload: Arc<Workload>,
    grid: Option<Grid>,
) -> Result<Outcome> {
    let jobs = workload.records.len() as u64 * u64::from(args.amplify);
    let run = Run::new(target.client().await?, Some(workload.clone()));
    // The report has the names of the trace, which may also be those of real queues.
    let sites = workload.sites.iter().map(|site| target.namespace.name(site)).collect();
    let workload = Arc::new(Workload { sites, ..Workload::clone(&workload) });
    make_queues(&run, &workload.sites, &Queue::default()).await?;
    if let Some(grid) = &grid {
        grid.close_half(&run, &workload.sites, args.speedup).await?;
    }
    let monitor = Monitor::start(common, &run, "replay", jobs).await;
    let (_release, released) = watch::channel(false);
    start(common, args, &run, &workload, grid, released);
    // During a quiet stretch of the trace nothing happens.
    let quiet = Duration::from_secs_f64(f64::from(workload.quiet_s()) / args.speedup);
    let all_ended = run.wait_ended(common.timeout + quiet, jobs);
    let mut report = Report::new("replay", common.seed, jobs);
    report.body_bytes = Some(args.body);
    match args.kill_every {
        Some(every) => {
            let span = Duration::from_secs_f64(f64::from(workload.span_s()) / args.speedup);
            let until = tokio::time::Instant::now() + span;
            tokio::select! {
                Err(fault) = target.kill_nodes(every, until, common.seed, |line| monitor.say(line)) => run.fail(fault),
                _ = all_ended => report.kills = Some(target.kills.get()),
            }
            // Nodes that are down must be up again before the cluster is asked.
            target.restore().await?;
        }
        None => _ = all_ended.await,
    }
    conclude(run, monitor, report, &workload.sites).await
}

fn start(
    common: &Common,
    args: &Replay,
    run: &Arc<Run>,
    workload: &Arc<Workload>,
    grid: Option<Grid>,
    released: watch::Receiver<bool>,
) {
    let Replay { speedup, amplify, .. } = *args;
    let any = grid.as_ref().is_some_and(|grid| grid.any);
    let workers: Vec<(Vec<String>, usize)> = match grid {
        Some(grid) => workload.sites.iter().map(|site| vec![site.clone()]).zip(grid.slots).collect(),
        None => spread(workload, args.workers).into_iter().map(|queues| (queues, usize::MAX)).collect(),
    };
    for (index, (queues, slots)) in workers.into_iter().enumerate() {
        let plan = Plan { slots, ..Plan::new(queues, job_plan(workload.clone(), speedup), released.clone()) };
        run.spawn(hold(run.clone(), index, plan));
    }
    let (number, begin_us) = (run.number, run.now_us());
    let (bodies, workload) = (Bodies::new(common.seed, args.body), workload.clone());
    let submissions = (0..workload.records.len()).map(move |record| {
        let intended_us = begin_us + replayed_us(workload.records[record].submit_s, speedup);
        let mark = Mark { run: number, record: record as u32, intended_us };
        let mut task = task_of(&workload, &bodies, mark);
        if any {
            task.queue = "*".to_owned();
        }
        (intended_us, (Submission::new(task).array(amplify), amplify))
    });
    run.submit_when_due(args.submitters, submissions);
}

fn replayed_us(recorded_s: u32, speedup: f64) -> u64 {
    (f64::from(recorded_s) * 1e6 / speedup) as u64
}

/// A leased job runs as long as recorded, divided by the speed-up.
fn job_plan(workload: Arc<Workload>, speedup: f64) -> JobPlan {
    Arc::new(move |mark| {
        let record = workload.records.get(mark.record as usize);
        record.map_or((0, Ending::Finished), |record| {
            let ending = if record.failed { Ending::Failed } else { Ending::Finished };
            (replayed_us(record.run_s, speedup), ending)
        })
    })
}

/// Assigns the sites to workers, the largest first and always to the worker with the fewest jobs.
fn spread(workload: &Workload, workers: u32) -> Vec<Vec<String>> {
    let per_site = workload.per_site();
    let mut sites: Vec<usize> = (0..workload.sites.len()).collect();
    sites.sort_by_key(|&site| (u64::MAX - per_site[site], site));
    let count = workers.min(sites.len() as u32).max(1) as usize;
    let mut shares = vec![(0u64, Vec::new()); count];
    for site in sites {
        let least = shares.iter_mut().min_by_key(|(jobs, queues)| (*jobs, queues.len()));
        let (jobs, queues) = least.expect("there is at least one worker");
        *jobs += per_site[site];
        queues.push(workload.sites[site].clone());
    }
    shares.into_iter().map(|(_, queues)| queues).collect()
}

fn task_of(workload: &Workload, bodies: &Bodies, mark: Mark) -> TaskSpec {
    let record = &workload.records[mark.record as usize];
    TaskSpec {
        name: format!("replay-{}", mark.record),
        owner: format!("user-{:03}", record.user),
        group: format!("group-{:02}", record.group),
        needs: Some(Needs { cores: 1, wall_time_s: record.wall_s, ..Needs::default() }),
        retry: Some(RetryPolicy::without_delay(ATTEMPTS)),
        body: bodies.make(mark, 1).pop().unwrap_or_default(),
        ..task(&workload.sites[usize::from(record.site)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{self, Command};

    #[test]
    fn every_site_has_one_worker_and_the_work_is_even() {
        let workload = workload::draw(20_000, 1);
        let shares = spread(&workload, 8);
        let mut served: Vec<&String> = shares.iter().flatten().collect();
        served.sort();
        assert_eq!(served, workload.sites.iter().collect::<Vec<_>>());
        let jobs_of = |queues: &Vec<String>| -> u64 {
            let per_site = workload.per_site();
            let sites = workload.sites.iter().zip(per_site);
            sites.filter(|(name, _)| queues.contains(name)).map(|(_, jobs)| jobs).sum()
        };
        let jobs: Vec<u64> = shares.iter().map(jobs_of).collect();
        let (least, most) = (jobs.iter().min(), jobs.iter().max());
        assert!(least.copied() > most.map(|most| most / 2), "{jobs:?}");
        assert_eq!(spread(&workload, 1_000).len(), 170);
    }

    #[tokio::test]
    async fn a_foreign_cluster_cannot_be_killed() {
        let cli = args::parse("replay --connect none:1 --jobs 10 --kill-every 1s").expect("a valid command line");
        let Command::Replay(args) = &cli.command else { panic!("{cli:?}") };
        let error = run(&cli.common, args).await.expect_err("refused").to_string();
        assert!(error.contains("--kill-every"), "{error}");
    }

    #[test]
    fn times_shrink_by_the_speedup() {
        let mut workload = workload::draw(10, 1);
        workload.records[3].run_s = 5_000;
        workload.records[3].failed = true;
        let workload = Arc::new(workload);
        let mark = |record| Mark { run: 1, record, intended_us: 0 };
        let plan = job_plan(workload.clone(), 1_000.0);
        assert_eq!(plan(&mark(3)), (5_000_000, Ending::Failed));
        assert_eq!(plan(&mark(99)), (0, Ending::Finished));
        assert_eq!(replayed_us(100, 1_000.0), 100_000);
    }

    #[test]
    fn a_job_goes_to_its_site() {
        let workload = workload::draw(10, 1);
        let mark = Mark { run: 1, record: 3, intended_us: 7 };
        let task = task_of(&workload, &Bodies::new(1, 64), mark);
        assert_eq!(Mark::of(&task.body), Some(mark));
        assert!(task.queue.starts_with("site-") && task.owner.starts_with("user-"));
    }
}
