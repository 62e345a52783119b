//! Runs a workload on a new cluster.

use super::checks::{self, Check};
use super::grid::Grid;
use super::kills::kill_nodes;
use super::load::Load;
use super::operator::{Operator, eventually};
use super::plan::{Goal, PEAK_PERCENT, Plan};
use super::readings::{Probe, Reading};
use super::report::{self, Measured, Report};
use super::service::Service;
use super::shared::Shared;
use crate::args::{Common, Workload};
use crate::harness::cluster::access::{Access, program};
use crate::harness::cluster::days::{DAY, Days};
use crate::harness::cluster::{Target, reach};
use crate::harness::load::{make_queues, queue_names};
use crate::harness::measure::threads::Threads;
use crate::harness::run::Run;
use crate::harness::workers::fleet::raise_open_files_limit;
use anyhow::{Context, Result, anyhow, ensure};
use futures::FutureExt as _;
use futures::future::try_join;
use moso_local::{LocalCluster, LocalOptions};
use moso_proto::grant::Role;
use moso_proto::object::Queue;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const SHARDS: u16 = 64;

/// Fails only if the run cannot be carried out. The report says which checks have failed.
pub async fn run(common: &Common, plan: Plan) -> Result<Report> {
    let mut options = cluster_options(common, &plan)?;
    let days = Days::prepare(plan.day(), plan.length.as_secs_f64(), &mut options).await?;
    raise_open_files_limit()?;
    let target = Target::start(common, options).await?;
    reach::inspect(common, &target).await?;
    let shared = Shared::new(plan, common.timeout, days);
    let report = match shared.plan.mix.workload {
        Workload::Service => Box::pin(measure::<Service>(&shared, &target)).await,
        Workload::Grid => Box::pin(measure::<Grid>(&shared, &target)).await,
    };
    shared.abort();
    let closed = target.close(false).await;
    report.and_then(|report| closed.map(|()| report))
}

/// Refuses what would otherwise fail only after a long run.
fn cluster_options(common: &Common, plan: &Plan) -> Result<LocalOptions> {
    let Plan { rate, length, .. } = *plan;
    ensure!(rate * length.as_secs_f64() >= 1.0, "{rate} jobs/s give no job in {length:?}: raise the rate or the time");
    if let Some(day) = plan.day() {
        let needed = checks::growth_length_min(day);
        let minutes = (needed.as_secs_f64() / 60.0).ceil();
        ensure!(
            length >= needed,
            "with --day {day:?}, the check for growth needs {minutes} minutes, but the run lasts for {length:?}: raise \
             --minutes"
        );
    }
    if let Some(every) = plan.kill_every {
        ensure!(every < length, "--kill-every {every:?} kills no node in {length:?}: lower it or raise --minutes");
        let (nodes, _) = common.size()?;
        ensure!(nodes >= 3, "a cluster needs at least 3 nodes to survive the loss of one, but --nodes is {nodes}");
    }
    if plan.goal == Goal::Soak {
        program("moso")?;
    }
    let existing = common.data.as_deref().map(LocalCluster::name_in).transpose()?.flatten();
    ensure!(
        existing.is_none(),
        "--data already contains a cluster, but a workload needs a new one: use an empty directory"
    );
    let options = common.hardened(common.own_cluster("workload")?);
    Ok(LocalOptions { secure: true, shards: common.shards.first().copied().unwrap_or(SHARDS), ..options })
}

async fn measure<L: Load>(shared: &Arc<Shared>, target: &Target) -> Result<Report> {
    let client = Access::new(&*target.local().await?, "operator", Role::Operator)?.client().await?;
    let queues = queue_names("queue", shared.plan.mix.queues);
    make_queues(&Run::new(client.clone(), None), &queues, &Queue::default()).await?;
    if let Some(days) = &shared.days {
        days.configure(&client).await?;
    }
    let operator = &Operator::new(shared.clone(), client.clone(), Probe::new(target, &client).await?);
    let empty = operator.probe.files();
    let load = L::start(shared.clone(), &*target.local().await?, &client, queues).await?;

    let mut readings = vec![operator.probe.read(target, shared.tally()).await?];
    let threads = Threads::watch();
    shared.begin();
    tokio::select! {
        done = try_join(apply(&load, shared, operator).map(Ok), kill_nodes(shared, target, &operator.probe)) => done.map(drop)?,
        never = operator.watch() => match never {},
        Err(error) = take_readings(shared, target, operator, &mut readings) => return Err(error),
        Err(error) = Days::pass(shared.days.as_deref(), &client) => return Err(error),
    }
    let is_generator_saturated = threads.any_saturated();
    let at_end = read(shared, target, operator).await?;
    load.come_to_rest().await;
    let at_rest = read(shared, target, operator).await?;
    let caught_up = Mutex::new(None);
    let note_costs = async || read(shared, target, operator).await.map(|reading| *caught_up.lock() = Some(reading));
    shared.note(Check::History, operator.compare_history(false, note_costs).await);
    let mut caught_up = match caught_up.into_inner() {
        Some(reading) => reading,
        None => read(shared, target, operator).await?,
    };
    // Waiting for the history is not the clients' work.
    caught_up.used.clients_cpu_s = at_rest.used.clients_cpu_s;
    shared.note(Check::Answers, operator.compare_live().await);

    load.finish().await;
    shared.stop_workers().await;
    check_the_end(shared, operator).await;
    // Ended jobs are in memory until a node stops.
    target.local().await?.stop().await.context("cannot stop the local cluster")?;
    let (files, nodes) = ([empty, operator.probe.files()], target.local().await?.nodes());
    Ok(Report::new(shared, operator, Measured { readings, at_end, caught_up, files, nodes, is_generator_saturated }))
}

async fn apply(load: &Arc<impl Load>, shared: &Shared, operator: &Operator) {
    // It has a task of its own, so that parsing the metrics does not delay it.
    let submitting = JoinSet::from_iter([load.clone().submit_all()]);
    if shared.plan.goal == Goal::Soak {
        load.go_through_incidents(operator).await;
    }
    submitting.join_all().await;
    if let Goal::Peak { jobs } = shared.plan.goal {
        shared.count_down(shared.patience, |tally| (jobs * PEAK_PERCENT / 100).saturating_sub(tally.ended)).await;
    }
}

/// An overloaded node can miss a request for its metrics, so this fails only if one stays silent or has exited.
async fn read(shared: &Shared, target: &Target, operator: &Operator) -> Result<Reading> {
    target.local().await?.check()?;
    let read = async || {
        // The time is taken after any restart, for which the reading would wait.
        drop(operator.probe.killed.read().await);
        let (now, ahead) = (shared.now(), shared.days.as_deref().map_or(Duration::ZERO, Days::ahead));
        let operator_ms = operator.latest_round.lock().as_secs_f64() * 1e3;
        let reading = operator.probe.read(target, shared.tally()).await?;
        Ok(Reading { seconds: now.as_secs_f64(), days: (now + ahead).div_duration_f64(DAY), operator_ms, ..reading })
    };
    eventually(shared.patience, read).await
}

async fn take_readings(
    shared: &Shared,
    target: &Target,
    operator: &Operator,
    readings: &mut Vec<Reading>,
) -> Result<Infallible> {
    let (plan, mut printed) = (&shared.plan, readings[0]);
    let (mut next, mut next_line) = (Duration::ZERO, plan.print_every.inspect(|_| println!("{}", report::heading())));
    loop {
        let edges = shared.edges();
        next = (next + plan.reading_interval()).max(shared.now());
        shared.sleep_until(next).await;
        let reading = Reading { has_incident: shared.has_had_incident(edges), ..read(shared, target, operator).await? };
        readings.push(reading);
        if let Some((due, every)) = next_line.zip(plan.print_every).filter(|(due, _)| next >= *due) {
            println!("{}", report::line(&printed, &reading));
            (printed, next_line) = (reading, Some(due + every));
        }
    }
}

async fn check_the_end(shared: &Shared, operator: &Operator) {
    let (tally, errands) = (shared.tally(), shared.errands_left());
    let lost = shared.record.lock().lost();
    shared.note(Check::Jobs, checks::jobs(&tally, lost));
    if errands > 0 {
        shared.note(Check::Jobs, Err(anyhow!("{errands} jobs or tasks were awaited in vain")));
    }
    // A job whose result the cluster has dropped is still live there.
    shared.note(Check::Jobs, operator.compare_live().await);
    shared.note(Check::Recovery, checks::recovery(&tally));
    if shared.plan.goal == Goal::Soak {
        shared.note(Check::History, operator.compare_history(true, async || Ok(())).await);
        operator.compare_ended().await;
    }
    shared.note(Check::History, checks::history_lag(*operator.history_lag_max_s.lock()));
}
