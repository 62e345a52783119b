//! The workloads `service` and `grid`, which are as untidy as real ones. An operator works beside each, and compares the
//! cluster's answers with the ledger.

mod checks;
mod grid;
mod operator;
pub mod service;

pub use checks::HISTORY_LAG_MAX;
pub use operator::OPERATOR_INTERVAL;

use crate::args::{Common, Mix, Workload};
use crate::cluster::access::{Access, program, timed};
use crate::cluster::days::DAY;
use crate::cluster::{Target, bytes_in};
use crate::driver::Driver;
use crate::driver::moso::Moso;
use crate::driver::plan::{Check, Goal};
use crate::driver::report::Report;
use crate::driver::run::{Run, SETTLING, eventually};
use anyhow::{Context, Result, ensure};
use moso_client::Client;
use moso_local::{LocalCluster, LocalOptions};
use moso_proto::object::Queue;
use moso_proto::setting::ARCHIVE_DAYS;
use operator::Operator;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const SHARDS: u16 = 64;
/// The costs that only these workloads report: the growth of the data directories without the Raft logs, and that of
/// the history.
pub const KEPT_COSTS: [&str; 2] = ["kept_bytes", "history_bytes"];
/// The peak rate is taken once all jobs are submitted and this many have ended. The last ones only wait for their delays.
pub const PEAK_PERCENT: u64 = 90;

/// Everything that determines the jobs of a workload.
#[derive(Clone, Debug)]
pub struct Spec {
    pub mix: Mix,
    pub seed: u64,
    /// Jobs per second. It is infinite if they are submitted as fast as the cluster accepts them.
    pub rate: f64,
    /// At that peak rate, the load ends after so many jobs.
    pub jobs: u64,
    /// The time in proportion to which delays and incidents last.
    pub length: Duration,
}

impl Spec {
    pub fn steady(mix: Mix, seed: u64, rate: f64, length: Duration) -> Spec {
        Spec { mix, seed, rate, jobs: u64::MAX, length }
    }

    #[cfg(test)]
    fn standard(workload: Workload) -> Spec {
        Spec::steady(Mix::new(workload, &[]).unwrap(), 1, 500.0, Duration::from_mins(10))
    }

    /// When the two incidents begin. Both are in the third quarter, between the quarters that Ageing compares.
    fn incident_starts(&self) -> [Duration; 2] {
        [0.5, 0.63].map(|part| self.length.mul_f64(part))
    }

    fn incident_length(&self) -> Duration {
        (self.length / 20).min(Duration::from_mins(3))
    }
}

/// The steps through which [`apply`] takes a workload.
trait Load: Sized {
    /// Starts the workers, and submits the jobs that are there before the load begins.
    async fn start(run: Arc<Run>, spec: Arc<Spec>, site: Site<'_>) -> Result<Arc<Self>>;

    /// Submits jobs until the load ends.
    fn submit_all(self: Arc<Self>) -> impl Future<Output = ()> + Send + 'static;

    async fn go_through_incidents(&self, operator: &Operator<'_>);

    /// Returns once no further job ends, so that the history can catch up and the costs can be read.
    async fn come_to_rest(&self);

    /// Ends the jobs that are left. This is not measured.
    async fn finish(&self) {}

    fn add_figures(&self, _: &mut Report) {}
}

struct Site<'a> {
    cluster: &'a LocalCluster,
    operator: &'a Client,
    queues: Vec<String>,
}

/// A workload has a new cluster with TLS to itself.
pub fn cluster_options(common: &Common) -> Result<LocalOptions> {
    let existing = common.data.as_deref().map(LocalCluster::name_in).transpose()?.flatten();
    ensure!(
        existing.is_none(),
        "--data already contains a cluster, but a workload needs a new one: use an empty directory"
    );
    Ok(LocalOptions { secure: true, shards: common.shards.unwrap_or(SHARDS), ..common.own_cluster("workload") })
}

/// Applies a workload to a cluster with [`cluster_options`], and stops the cluster.
pub async fn apply(driver: &Driver<Moso<'_>>, target: &Target, spec: Spec) -> Result<Report> {
    match spec.mix.workload {
        Workload::Service => Box::pin(apply_load::<service::Service>(driver, target, Arc::new(spec))).await,
        Workload::Grid => Box::pin(apply_load::<grid::Grid>(driver, target, Arc::new(spec))).await,
    }
}

async fn apply_load<L: Load>(driver: &Driver<Moso<'_>>, target: &Target, spec: Arc<Spec>) -> Result<Report> {
    let (run, has_incidents) = (&driver.run, matches!(driver.run.plan.goal, Goal::Ageing));
    if has_incidents {
        program("moso")?;
    }
    let queues = driver.create_queues("queue", spec.mix.queues, &Queue::default()).await?;
    let operator = &Operator::new(driver, target, spec.mix.workload).await?;
    let [empty, _] = stored_bytes(target);
    let site = async {
        L::start(
            run.clone(),
            spec.clone(),
            Site { cluster: &*target.local().await?, operator: operator.client, queues },
        )
        .await
    };
    let load = run.unless_failed(site).await?;
    let course = async {
        // It has a task of its own, so that parsing the metrics does not delay it.
        let submitting = JoinSet::from_iter([load.clone().submit_all()]);
        if has_incidents {
            load.go_through_incidents(operator).await;
        }
        submitting.join_all().await;
        if spec.rate.is_infinite() {
            run.count_down(run.patience, |tally| (tally.submitted * PEAK_PERCENT / 100).saturating_sub(tally.ended))
                .await;
        }
    };
    let watched = async {
        tokio::select! {
            () = course => Ok(()),
            never = operator.watch() => match never {},
        }
    };
    driver.measure(watched).await?;
    load.come_to_rest().await;
    driver.count_costs().await?;
    // Without some of its jobs, the cluster would only be waited for in vain.
    let is_whole = !driver.census().has_lost_jobs(|| run.tally()).await && run.tally().judge(0).is_ok();
    if is_whole {
        run.note(Check::History, operator.compare_history(false, async || driver.count_costs().await).await);
        run.note(
            Check::Answers,
            eventually(SETTLING, async || driver.census().compare_live(|| run.tally()).await).await,
        );
    }
    load.finish().await;
    let mut report = driver.conclude().await?;
    // On fast clocks, a failed job can expire before its retry.
    if run.plan.days().is_none() {
        run.note(Check::Jobs, checks::recovery(&report.counts));
    }
    if has_incidents && is_whole {
        run.note(Check::History, operator.compare_history(true, async || Ok(())).await);
        operator.compare_ended().await;
    }
    let lag_s = *operator.history_lag_max_s.lock();
    run.note(Check::History, checks::history_lag(lag_s));
    report.judge(run);
    report.add("workload", spec.mix.workload);
    report.add("mix", spec.mix.values());
    report.figure("history_lag_max_s", lag_s, "longest history lag, s");
    load.add_figures(&mut report);
    // Ended jobs are in memory until a node stops.
    target.local().await?.stop().await.context("cannot stop the local cluster")?;
    let ([state, logs], history) = (stored_bytes(target), bytes_in(&operator.history));
    add_kept_costs(&mut report, run, [state.saturating_sub(empty), logs, history]);
    Ok(report)
}

/// The sizes of the nodes' states, and of their Raft logs, which do not grow with the number of ended jobs.
fn stored_bytes(target: &Target) -> [u64; 2] {
    let size = |part| target.directories.iter().map(|directory| bytes_in(&directory.join(part))).sum::<u64>();
    [size("").saturating_sub(size("log")), size("log")]
}

fn add_kept_costs(report: &mut Report, run: &Run, [state, logs, history]: [u64; 3]) {
    let [kept, history] = [state, history].map(|bytes| bytes as f64 / report.ended as f64);
    report.costs.insert(KEPT_COSTS[1], history);
    report.show("bytes of history per job", format!("{history:.0}"));
    // On fast clocks, jobs have expired.
    if run.plan.days().is_none() {
        report.costs.insert(KEPT_COSTS[0], kept);
        let (jobs_per_day, days) = (report.jobs_per_s.unwrap_or_default() * DAY.as_secs_f64(), ARCHIVE_DAYS.default);
        // Jobs are deleted a whole day at a time.
        let gib = (kept * jobs_per_day * (days + 1) as f64 + logs as f64) / (report.period[1].nodes << 30) as f64;
        report
            .show("bytes kept per job", format!("{kept:.0}; with archive_days = {days}, each node needs {gib:.1} GiB"));
    }
}

/// Runs the `moso` program once, as a user would.
async fn run_command(run: &Run, user: &Access, arguments: &str) -> Result<()> {
    let mut command = user.command(program("moso")?);
    let ended = tokio::time::timeout(run.patience, timed(command.args(arguments.split(' ')))).await;
    let seconds =
        ended.context("it did not end within --patience").flatten().with_context(|| format!("`moso {arguments}`"))?;
    run.say(&format!("`moso {arguments}` took {seconds:.1} s"));
    Ok(())
}
