//! `soak`: the same load for an hour or more, to see whether costs, memory or disk use grow.

use crate::args::{Common, Plant, Soak, Workload, name_of};
use crate::cluster::access::Access;
use crate::cluster::days::Days;
use crate::cluster::{Target, on_target};
use crate::driver::Driver;
use crate::driver::budget::Budget;
use crate::driver::meter::{COUNTS, CPU};
use crate::driver::moso::Moso;
use crate::driver::plan::{Check, Goal, LATENESS_MAX, Plan};
use crate::driver::report::Report;
use crate::driver::trends::growth_length_min;
use crate::workloads::mixed::{self, KEPT_COSTS, Spec};
use crate::workloads::plain::{Flow, Plain, QUEUES_SERVED, Tasks};
use anyhow::{Context, Result, ensure};
use futures::FutureExt as _;
use humantime::format_duration;
use moso_proto::object::Queue;
use std::sync::Arc;
use std::time::Duration;

/// The jobs of this many seconds may be under way at any time.
const BACKLOG_USUAL_S: f64 = 5.0;

pub async fn run(common: &Common, args: &Soak) -> Result<bool> {
    let (Soak { rate, minutes, kill_every, .. }, mix) = (args.clone(), args.mixed.mix()?);
    let length = Duration::try_from_secs_f64(minutes * 60.0).context("--minutes is too large")?;
    check_length(common, args, length)?;
    let name = args.mixed.workload.map_or("plain".to_owned(), |workload| name_of(&workload));
    let mut title = format!("soak: the {name} workload at {rate} jobs/s for {minutes} minutes");
    title.extend(kill_every.map(|every| format!(", with a node killed every {}", format_duration(every))));
    let mut load = format!("workload={name} rate={rate} minutes={minutes}");
    load.extend(args.mixed.mix.iter().map(|change| format!(" {change}")));
    load.extend(common.nodes.map(|nodes| format!(" nodes={nodes}")));
    load.extend(common.shards.map(|shards| format!(" shards={shards}")));
    let costs: Vec<_> = CPU.iter().chain(&COUNTS).map(|cost| cost.0).chain(KEPT_COSTS).collect();
    let budget = Budget::read(args.budget.as_deref(), &load, &costs)?;

    let mut options = if mix.is_some() { mixed::cluster_options(common)? } else { common.dedicated_cluster("soak")? };
    let (goal, checks) = match Days::prepare(args.day, length.as_secs_f64(), &mut options).await? {
        Some(days) => (Goal::Growth(days), vec![Check::Jobs, Check::Growth]),
        None if mix.is_some() => {
            (Goal::Ageing, vec![Check::Jobs, Check::Answers, Check::Recovery, Check::History, Check::Ageing])
        }
        None => (Goal::Ageing, vec![Check::Jobs, Check::Ageing]),
    };
    let plan = Plan { goal, checks, length, kill_every, print_every: Some(args.every), ..Plan::new("soak") };
    println!("{title}");
    on_target(common, Target::start(common, options).await?, async |target| {
        let driver = Driver::on(common, target, plan).await?;
        let load = async {
            match mix {
                Some(mix) => mixed::apply(&driver, target, Spec::steady(mix, common.seed, rate, length)).await,
                None => apply_plain(&driver, target, args).await,
            }
        };
        let mut report = tokio::select! {
            report = load => report?,
            () = plant_ageing(&driver), if common.plant.contains(&Plant::Ageing) => unreachable!("it never ends"),
        };
        // The grid keeps a backlog on purpose, and counts its idle slots instead.
        if args.mixed.workload != Some(Workload::Grid) {
            check_backlog(&mut report, rate);
        }
        report.check_budget(&budget, &report.costs.clone());
        report.publish(common, &title)
    })
    .await
}

/// Fails a run whose workers have not kept up with its submitters.
fn check_backlog(report: &mut Report, rate: f64) {
    let waiting = report.readings.last().map_or(0, |at| at.due);
    if waiting as f64 > report.jobs as f64 * LATENESS_MAX + rate * BACKLOG_USUAL_S {
        report.overload.get_or_insert(format!("{waiting} jobs had yet to run at the end of the load"));
        report.ok = false;
    }
}

/// Refuses what would otherwise fail only after a long run.
fn check_length(common: &Common, &Soak { rate, day, kill_every, .. }: &Soak, length: Duration) -> Result<()> {
    ensure!(rate * length.as_secs_f64() >= 1.0, "{rate} jobs/s give no job in {length:?}: raise --rate or --minutes");
    if let Some((day, needed)) = day.map(|day| (day, growth_length_min(day))) {
        let minutes = (needed.as_secs_f64() / 60.0).ceil();
        ensure!(
            length >= needed,
            "with --day {day:?}, the check for growth needs {minutes} minutes, but the run lasts for {length:?}: raise \
             --minutes"
        );
    }
    if let Some(every) = kill_every {
        ensure!(every < length, "--kill-every {every:?} kills no node in {length:?}: lower it or raise --minutes");
        common.require_spare_node()?;
    }
    Ok(())
}

async fn apply_plain(driver: &Driver<Moso<'_>>, target: &Target, args: &Soak) -> Result<Report> {
    let queues = driver.create_queues("bench", args.queues, &Queue::default()).await?;
    let plain = Arc::new(Plain::new(&driver.run, args.batch, args.body));
    let workers = args.workers.max(args.queues.div_ceil(QUEUES_SERVED as u32));
    plain.start_workers(&target.clients_as(Access::worker, workers).await?, &queues, args.batch);
    let tasks = Arc::new(Tasks::new(target.client_as(Access::submitter).await?, &queues));
    let flow = Flow::steady(args.rate / f64::from(args.batch), args.submitters);
    driver.measure(plain.submit(&tasks, flow).map(Ok)).await?;
    driver.conclude().await
}

/// Gives the nodes a cost that grows with the ended jobs: they list all of them again and again.
async fn plant_ageing(driver: &Driver<Moso<'_>>) {
    for step in 1..=u32::MAX {
        driver.run.sleep_until(Duration::from_secs(3) * step).await;
        let _ = driver.census().states().await;
    }
}
