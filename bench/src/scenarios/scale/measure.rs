//! Measures what single steps cost today: the CPU time and disk writes of jobs on a small cluster of this machine, and
//! the work on hints, on data of the same shape.

use super::costs::Costs;
use super::model::Model;
use crate::args::{Common, Lifecycle, Scale};
use crate::harness::cluster::Target;
use crate::scenarios::lifecycle;
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::hint::black_box;
use std::time::Instant;

const NODES: u32 = 3;
const SHARDS: u16 = 6;

/// Starts a cluster of its own: one that is in use must not be loaded.
pub async fn costs(common: &Common, args: &Scale) -> Result<Costs> {
    let (connect, nodes, shards) = (Vec::new(), vec![NODES], vec![SHARDS]);
    let common = Common { connect, nodes, shards, data: None, ca: None, token_file: None, ..common.clone() };
    let (submitters, workers, phases, warmup, rate) = (None, None, false, None, None);
    let (batch, body, jobs) = (args.batch, args.body, (2_000 * args.batch).clamp(20_000, 200_000));
    let load = Lifecycle {
        jobs,
        batch,
        body,
        queues: 8,
        submitters,
        workers,
        phases,
        warmup,
        rate,
        backlog: 0,
        shipped_workers: false,
    };
    let target = Target::open(&common).await?;
    let outcome = lifecycle::command(&common, &load, &target).await;
    target.close(false).await?;
    let report = outcome?.report;
    ensure!(report.ok, "{}", report.text());
    let mut costs = hints()?;
    if let Some(bytes) = report.server.disk_bytes_per_job {
        costs.disk_job_bytes = (bytes / f64::from(NODES) - (body as f64 - 1_024.0)).max(0.0);
    }
    let cpu_us = report.server.cpu_us_per_job.context("the nodes did not report their CPU time")?;
    Ok(fit(costs, args, 2 * load.parallel(None), report.jobs_per_s.unwrap_or_default(), cpu_us))
}

/// Scales the costs of a job's steps until the formula gives the CPU time per job that was measured at `rate`.
fn fit(mut costs: Costs, args: &Scale, in_flight: u32, rate: f64, cpu_us: f64) -> Costs {
    let (replicas, one_machine, in_flight) = (NODES, true, Some(in_flight));
    let args =
        Scale { running: 0.0, queued: 0.0, queues: 8.0, users: 1.0, replicas, one_machine, in_flight, ..args.clone() };
    // Writes that take longer are fewer, so one step does not suffice.
    for _ in 0..20 {
        let factor = cpu_us / Model::new(NODES, SHARDS, &args, &costs).cpu_us_per_job(rate);
        let c = &mut costs;
        let calls = [&mut c.call_us, &mut c.frame_us, &mut c.message_us, &mut c.command_us, &mut c.entry_us];
        let jobs = [&mut c.call_job_us, &mut c.job_leader_us, &mut c.job_follower_us, &mut c.write_us];
        calls.into_iter().chain(jobs).for_each(|cost| *cost *= factor);
    }
    costs
}

#[derive(Clone, Serialize, Deserialize)]
struct ShardHint {
    status: [u64; 11],
    /// Number of a queue, its ready jobs and their highest priority.
    queues: Vec<(u32, u64, i32)>,
}

/// The default costs, with those of hints as measured on the data of a large cluster, which does not fit the
/// processor's caches.
fn hints() -> Result<Costs> {
    const QUEUES: u32 = 170;
    let shard = ShardHint { status: [1_000_000; 11], queues: (0..QUEUES).map(|queue| (queue, 300, 1_000)).collect() };
    let shards = vec![shard; 4_095];
    let usage: BTreeMap<String, u64> = (0..1_570).map(|user| (format!("user-of-a-group-{user}"), 7)).collect();
    let bytes = postcard::to_stdvec(&shards)?;
    let read = median_us(|| postcard::from_bytes::<Vec<ShardHint>>(black_box(&bytes)).map_or(0, |read| read.len()));
    let found = |shard: &&ShardHint| shard.queues.binary_search_by_key(&60, |queue| queue.0).is_ok();
    let searched = median_us(|| black_box(&shards).iter().filter(found).count());
    let summed = median_us(|| {
        let mut sum = BTreeMap::new();
        black_box(&usage).iter().for_each(|(user, jobs)| *sum.entry(user.clone()).or_insert(0) += jobs);
        sum.len()
    });
    let entries = shards.len() as f64 * f64::from(QUEUES);
    let round = |cost: f64| (cost * 1e5).round() / 1e5;
    Ok(Costs {
        hint_entry_us: round(read / entries),
        scan_entry_us: round(searched / shards.len() as f64 / (1.0 + f64::from(QUEUES + 1).log2())),
        usage_entry_us: round(summed / usage.len() as f64),
        wire_hint_entry_bytes: round(bytes.len() as f64 / entries),
        ..Costs::default()
    })
}

fn median_us(mut work: impl FnMut() -> usize) -> f64 {
    let mut times = [0.0; 15].map(|_: f64| {
        let start = Instant::now();
        black_box(work());
        start.elapsed().as_secs_f64() * 1e6
    });
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenarios::scale::tests::args;

    #[test]
    fn the_formula_gives_what_was_measured() {
        for (batch, in_flight, rate, cpu_us) in [(100, 32, 57_215.0, 25.5), (1, 128, 8_939.0, 161.0)] {
            let args = Scale { batch, cores: 2, ..args("--queued 0 --running 0") };
            let costs = fit(Costs::default(), &args, in_flight, rate, cpu_us);
            let again = fit(costs.clone(), &args, in_flight, rate, cpu_us);
            assert!((again.call_us / costs.call_us - 1.0).abs() < 0.01, "batch {batch}: {costs:?}");
            assert!((1.0..100.0).contains(&costs.call_us), "batch {batch}: {costs:?}");
        }
    }
}
