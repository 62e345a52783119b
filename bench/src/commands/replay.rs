//! `replay`: submits the jobs of a trace, faster than recorded, to workers at every site; on request while nodes are
//! killed.

use crate::args::{Common, Replay};
use crate::cluster::access::Access;
use crate::cluster::{Target, on_cluster};
use crate::driver::Driver;
use crate::driver::ledger::End;
use crate::driver::plan::Plan;
use crate::driver::report::Report;
use crate::driver::work::worker;
use crate::workloads::plain::{Flow, Plain, Tasks, task};
use anyhow::{Result, ensure};
use moso_bench::swf;
use moso_bench::workload::{self, Workload};
use moso_client::v1::{Needs, RetryPolicy, TaskSpec};
use moso_proto::object::Queue;
use std::sync::Arc;
use std::time::Duration;

const JOBS: u32 = 200_000;
/// Attempts of a job, enough that killed nodes do not use them up.
const ATTEMPTS: u32 = 16;
/// No job waits for a slot. A node accepts no more than this from one worker.
const SLOTS: u32 = 100_000;

pub async fn run(common: &Common, args: &Replay) -> Result<bool> {
    // The trace is read before a cluster is started, so that a mistake is reported at once.
    let workload = read(common, args)?;
    let (Replay { amplify, speedup, .. }, span_s) = (args, f64::from(workload.span_s()));
    let seconds = span_s / speedup;
    if let Some(every) = args.kill_every {
        ensure!(
            every.as_secs_f64() < seconds,
            "--kill-every {every:?} kills no node in {seconds:.1} s: lower it or --speedup"
        );
        common.require_spare_node()?;
    }
    let (name, records, sites) = (&workload.name, workload.records.len(), workload.sites.len());
    let title = format!(
        "replay: {name}, {records} records at {sites} sites over {:.1} days, {amplify}-fold, {speedup} times faster (about \
         {seconds:.0} s)",
        span_s / 86_400.0
    );
    on_cluster(common, async |target| {
        println!("{title} on {}", target.describe());
        replay(common, args, target, workload).await?.publish(common, &title)
    })
    .await
}

fn read(common: &Common, args: &Replay) -> Result<Workload> {
    let Some(path) = &args.trace else { return Ok(workload::draw(args.jobs.unwrap_or(JOBS), common.seed)) };
    let swf::Trace { mut workload, broken } = swf::read_file(path)?;
    if broken.lines > 0 {
        eprintln!("{} invalid lines were skipped:", broken.lines);
        broken.first.iter().for_each(|line| eprintln!("  {line}"));
    }
    workload.records.truncate(args.jobs.map_or(usize::MAX, |jobs| jobs as usize));
    Ok(workload)
}

async fn replay(common: &Common, args: &Replay, target: &Target, mut workload: Workload) -> Result<Report> {
    let speedup = args.speedup;
    let replayed = move |recorded_s: u32| Duration::from_secs_f64(f64::from(recorded_s) / speedup);
    let length = replayed(workload.span_s()) + Duration::from_millis(1);
    let driver =
        Driver::on(common, target, Plan { length, kill_every: args.kill_every, ..Plan::new("replay") }).await?;
    // The names in the trace may also be those of real queues.
    workload.sites.iter_mut().for_each(|site| *site = target.namespace.name(site));
    driver.census().add_queues(&workload.sites, &Queue::default()).await?;
    let (run, workload) = (&driver.run, Arc::new(workload));

    let trace = workload.clone();
    let course = Box::new(move |nth, _| {
        let record = trace.records[nth as usize];
        (replayed(record.run_s), if record.failed { End::Failed } else { End::Finished })
    });
    let plain = Arc::new(Plain { course, is_array: true, ..Plain::new(run, args.amplify, args.body) });
    for (number, sites) in (0..).zip(spread(&workload, args.workers)) {
        let worker = worker(&target.client_as(Access::worker).await?, number, SLOTS).lease_batch(1_000);
        plain.start_worker(sites.into_iter().fold(worker, moso_client::Worker::queue));
    }
    let trace = workload.clone();
    let task = Box::new(move |nth| task_of(&trace, nth as usize));
    let tasks = Arc::new(Tasks { task, ..Tasks::new(target.client().await?, &[]) });
    let schedule = workload.records.iter().map(|record| (Some(replayed(record.submit_s)), args.amplify));
    let load = async {
        plain.submit_each(&tasks, Flow::fill(0, args.submitters), schedule).await;
        run.drain_to(0, run.patience + replayed(workload.quiet_s())).await;
        Ok(())
    };
    driver.measure(load).await?;
    driver.conclude().await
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

fn task_of(workload: &Workload, nth: usize) -> TaskSpec {
    let record = &workload.records[nth];
    TaskSpec {
        name: format!("replay-{nth}"),
        owner: format!("user-{:03}", record.user),
        group: format!("group-{:02}", record.group),
        needs: Some(Needs { cores: 1, wall_time_s: record.wall_s, ..Needs::default() }),
        retry: Some(RetryPolicy::without_delay(ATTEMPTS)),
        ..task(&workload.sites[usize::from(record.site)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
