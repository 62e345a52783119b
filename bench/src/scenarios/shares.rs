//! `shares`: whether each share of a full grid gets its part, and how soon a new target counts.

use crate::args::{Common, Shares};
use crate::harness::cluster::{Target, on_cluster};
use crate::harness::ledger::Ending;
use crate::harness::load::{make_queues, task};
use crate::harness::mark::{Bodies, Mark};
use crate::harness::picture::{self, Panel};
use crate::harness::report::write_json;
use crate::harness::run::Run;
use crate::harness::workers::holder::{Plan, hold};
use anyhow::{Context, Result, ensure};
use moso_bench::swf;
use moso_client::v1::{CountRequest, TaskSpec};
use moso_client::{Client, Submission};
use moso_proto::object::{Queue, Share, kind};
use rand::{Rng, SeedableRng, rngs::StdRng};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::sleep;

const POLL: Duration = Duration::from_secs(1);
const WORKERS: usize = 10;
/// The target of the share that changes grows by this factor.
const CHANGE: f64 = 5.0;
/// Shares in the picture, besides the one that changes.
const DRAWN: usize = 4;

/// Cores of each share at a moment, s.
type Sample = (f64, BTreeMap<String, u64>);

#[derive(Debug, Default, Serialize)]
struct Report {
    shares: u32,
    users: u32,
    queues: u32,
    slots: u32,
    /// Mean and largest distance of the shares from their targets once a mean run time has passed, in percent of all
    /// cores.
    mean_off: f64,
    most_off: f64,
    /// Time until a share with a new target has a fifth more cores.
    follows_s: f64,
}

pub async fn run(common: &Common, args: &Shares) -> Result<bool> {
    on_cluster(common, async |target| measure(common, args, target).await).await
}

/// Run times from which jobs draw, µs.
fn run_times(args: &Shares) -> Result<Vec<u64>> {
    let mean_us = f64::from(args.run_s) * 1e6;
    let parts: Vec<f64> = match &args.trace {
        Some(trace) => swf::read_file(trace)?.workload.records.iter().map(|record| f64::from(record.run_s)).collect(),
        None => (50..=150).map(f64::from).collect(),
    };
    let mean = parts.iter().sum::<f64>() / parts.len() as f64;
    ensure!(mean > 0.0, "the trace contains no jobs that ran");
    Ok(parts.into_iter().map(|part| (part / mean * mean_us) as u64).collect())
}

async fn measure(common: &Common, args: &Shares, target: &Target) -> Result<bool> {
    let run_times = Arc::new(run_times(args)?);
    let run = Run::new(target.client().await?, None);
    let mut rng = StdRng::seed_from_u64(common.seed);
    let shares: Vec<String> =
        (0..args.shares).map(|share| target.namespace.name(&format!("part-{share:02}"))).collect();
    // The target of `Undefined` follows the smallest other target, so the run must not add a smaller one.
    let existing = run.client.find_objects::<Share>(kind::SHARE).await?;
    let top_level =
        existing.iter().filter(|(name, share)| name != "Undefined" && !name.contains('/') && share.target > 0.0);
    let unit = top_level.map(|(_, share)| share.target).reduce(f64::min).unwrap_or(1.0);
    let mut targets: BTreeMap<String, f64> =
        shares.iter().map(|share| (share.clone(), unit * f64::from(rng.random_range(1..=20)))).collect();
    for (name, &target) in &targets {
        run.client.put_object(kind::SHARE, name, &Share { target }, None).await?;
    }
    let queues: Vec<String> =
        (0..args.queues).map(|queue| target.namespace.name(&format!("grid-{queue:03}"))).collect();
    make_queues(&run, &queues, &Queue::default()).await?;
    submit(common, args, &run, &queues, &shares).await?;
    let (_release, released) = watch::channel(false);
    for index in 0..WORKERS {
        let own: Vec<String> = queues.iter().skip(index).step_by(WORKERS).cloned().collect();
        let run_times = run_times.clone();
        let job = Arc::new(move |_: &Mark| {
            let at = rand::rng().random_range(0..run_times.len());
            (run_times[at], Ending::Finished)
        });
        let slots = args.slots as usize / WORKERS;
        if !own.is_empty() {
            run.spawn(hold(run.clone(), index, Plan { slots, ..Plan::new(own, job, released.clone()) }));
        }
    }
    let started = Instant::now();
    let mut samples: Vec<Sample> = Vec::new();
    let watch = async |seconds: u32, samples: &mut Vec<Sample>| {
        let until = Instant::now() + Duration::from_secs(seconds.into());
        while Instant::now() < until {
            samples.push((started.elapsed().as_secs_f64(), cores(&run.client, &shares).await?));
            sleep(POLL).await;
        }
        anyhow::Ok(())
    };
    // The grid fills, and then every job ends once.
    watch(args.run_s * 2, &mut samples).await?;
    let settled = samples.len();
    watch(args.seconds, &mut samples).await?;
    let mut report =
        Report { shares: args.shares, users: args.users, queues: args.queues, slots: args.slots, ..Report::default() };
    (report.mean_off, report.most_off) = off(&targets, &samples[settled..]);

    let smallest =
        targets.iter().min_by(|a, b| a.1.total_cmp(b.1)).context("at least one share is required")?.0.clone();
    let before = samples.last().and_then(|(_, cores)| cores.get(&smallest).copied()).unwrap_or(0);
    let (old, changed_s) = (targets.clone(), started.elapsed().as_secs_f64());
    targets.entry(smallest.clone()).and_modify(|target| *target *= CHANGE);
    run.client.put_object(kind::SHARE, &smallest, &Share { target: targets[&smallest] }, None).await?;
    let changed = samples.len();
    watch(args.run_s * 2, &mut samples).await?;
    let followed = samples[changed..].iter().find(|(_, cores)| cores.get(&smallest) > Some(&(before + before / 5)));
    report.follows_s = followed.map_or(f64::INFINITY, |(at_s, _)| at_s - changed_s);
    run.end().await?;
    if let Some(path) = &args.picture {
        draw(path, &samples, &[(0.0, old), (changed_s, targets)], &smallest)?;
    }
    println!("{}", report.text());
    write_json(common, &report)?;
    Ok(report.mean_off <= 2.0 && report.follows_s <= 10.0)
}

/// As many jobs of each share in each queue as could run there if it had the queue for itself.
async fn submit(common: &Common, args: &Shares, run: &Run, queues: &[String], shares: &[String]) -> Result<()> {
    let rounds = (args.run_s * 4 + args.seconds) / args.run_s + 2;
    let jobs = (args.slots / args.queues).max(1) * rounds;
    let bodies = Bodies::new(common.seed, 64);
    for (at, queue) in (0..).zip(queues) {
        for (share, name) in (0..).zip(shares) {
            let user = (at * args.shares + share) % args.users.max(1);
            let mark = Mark { run: run.number, record: share, intended_us: 0 };
            let task = TaskSpec {
                owner: format!("user-{user:04}"),
                share: name.clone(),
                body: bodies.make(mark, 1).pop().unwrap_or_default(),
                ..task(queue)
            };
            run.client.submit(Submission::new(task).array(jobs)).await?;
        }
    }
    Ok(())
}

/// Leaves out the shares of real users and of other runs.
async fn cores(client: &Client, shares: &[String]) -> Result<BTreeMap<String, u64>> {
    let counts = client.count_live(CountRequest { by_share: true, ..CountRequest::default() }).await?;
    Ok(counts
        .into_iter()
        .filter(|count| shares.contains(&count.share))
        .map(|count| (count.share, count.cores))
        .collect())
}

/// Each amount as a percentage of their sum.
fn parts(of: impl Iterator<Item = (String, f64)>) -> BTreeMap<String, f64> {
    let all: Vec<(String, f64)> = of.collect();
    let sum: f64 = all.iter().map(|(_, amount)| amount).sum();
    all.into_iter().map(|(name, amount)| (name, 100.0 * amount / sum.max(f64::MIN_POSITIVE))).collect()
}

/// Mean and largest distance between what shares have and should have.
fn off(targets: &BTreeMap<String, f64>, samples: &[Sample]) -> (f64, f64) {
    let wanted = parts(targets.iter().map(|(name, target)| (name.clone(), *target)));
    let (mut sum, mut most, mut count) = (0.0, 0.0_f64, 0);
    for (_, cores) in samples {
        let have = parts(cores.iter().map(|(name, cores)| (name.clone(), *cores as f64)));
        for (name, wanted) in &wanted {
            let off = (have.get(name).unwrap_or(&0.0) - wanted).abs();
            (sum, most, count) = (sum + off, most.max(off), count + 1);
        }
    }
    (sum / f64::from(count.max(1)), most)
}

/// Draws the shares' cores. `targets`: each set of targets, with the time from which it holds.
fn draw(
    path: &std::path::Path,
    samples: &[Sample],
    targets: &[(f64, BTreeMap<String, f64>)],
    changed: &str,
) -> Result<()> {
    ensure!(!samples.is_empty(), "no samples were collected during the run");
    let wanted: Vec<_> =
        targets.iter().map(|(from_s, all)| (*from_s, parts(all.iter().map(|(name, t)| (name.clone(), *t))))).collect();
    let names = wanted[0].1.keys().filter(|name| *name != changed).take(DRAWN);
    let panels = [changed].into_iter().chain(names.map(String::as_str)).map(|name| {
        let have = samples.iter().map(|(at_s, cores)| {
            let sum: u64 = cores.values().sum();
            (*at_s, 100.0 * cores.get(name).copied().unwrap_or(0) as f64 / sum.max(1) as f64)
        });
        let target = samples.iter().filter_map(|(at_s, _)| {
            let (_, parts) = wanted.iter().rev().find(|(from_s, _)| from_s <= at_s)?;
            Some((*at_s, parts[name]))
        });
        Panel::new(format!("{name}, %"), have).beside(target)
    });
    let panels: Vec<Panel> = panels.collect();
    picture::write(path, "cores of shares (blue) and their targets (grey)", |at| format!("{at:.0} s"), &panels)
}

impl Report {
    fn text(&self) -> String {
        let Report { shares, users, queues, slots, mean_off, most_off, follows_s } = self;
        format!(
            "{shares} shares of {users} users in {queues} queues with {slots} slots: once every job has ended, a share is off its \
             part by {mean_off:.2} % of all cores on average, {most_off:.2} % at most; a new target shows after {follows_s:.0} s"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_distance_from_the_targets_is_in_percent_of_all() {
        let targets = [("a".to_owned(), 1.0), ("b".to_owned(), 3.0)].into();
        let samples = [(0.0, [("a".to_owned(), 25), ("b".to_owned(), 75)].into()), (1.0, [("b".to_owned(), 9)].into())];
        assert_eq!(off(&targets, &samples[..1]), (0.0, 0.0));
        assert_eq!(off(&targets, &samples), (12.5, 25.0));
    }
}
