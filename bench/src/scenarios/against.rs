//! `against`: compares the CPU time of a job on this version's nodes with that on another version's.
//!
//! A machine's speed varies by a fifth within a minute. So both clusters run all the time, and get short runs in turns.

use crate::args::{Against, Common};
use crate::harness::cluster::Target;
use crate::harness::load::{make_queues, queue_names};
use crate::harness::report::write_json;
use crate::harness::run::Run;
use crate::scenarios::lifecycle;
use anyhow::{Context, Result, ensure};
use moso_local::LocalOptions;
use moso_proto::object::Queue;
use serde::Serialize;
use std::time::{Duration, Instant};

/// A mean lies within this many standard errors of the true one in about 95 % of all runs.
const ERRORS: f64 = 2.0;

#[derive(Debug, Serialize)]
struct Comparison {
    rounds: usize,
    this_cpu_us_per_job: f64,
    other_cpu_us_per_job: f64,
    /// Of this version's CPU time to the other's.
    ratio: f64,
    /// Half the width of the ratio's confidence interval.
    ratio_error: f64,
    /// Of this version's jobs a second to the other's.
    rate_ratio: f64,
    rate_ratio_error: f64,
}

/// What a round took for both clusters.
struct Round {
    /// It includes what they do later, such as writing the history.
    cpu: [Duration; 2],
    wall: [Duration; 2],
}

/// `true`: every job of every run ended exactly once.
pub async fn run(common: &Common, args: &Against) -> Result<bool> {
    ensure!(common.data.is_none(), "`against` starts two clusters, and cannot be used with --data");
    ensure!(args.load.warmup.is_none(), "`against` runs its own warm-up round: remove --warmup");
    let options = LocalOptions { secure: common.tls, ..common.own_cluster("against")? };
    let shards = args.other_shards.unwrap_or(options.shards);
    let other = LocalOptions { binary: Some(args.node.clone()), shards, ..options.clone() };
    let targets = [Target::start(common, options).await?, Target::start(common, other).await?];
    println!("against {}: {} rounds of {}", args.node.display(), args.rounds, args.load.describe());
    let rounds = measure(common, args, &targets).await;
    for target in targets {
        target.close(false).await?;
    }
    let found = compare(&rounds?, 2 * args.load.total_jobs());
    println!(
        "CPU of all nodes for a job: {:.1} µs against {:.1} µs, {:.3} ± {:.3} times as much",
        found.this_cpu_us_per_job, found.other_cpu_us_per_job, found.ratio, found.ratio_error
    );
    println!("jobs a second: {:.3} ± {:.3} times as many", found.rate_ratio, found.rate_ratio_error);
    write_json(common, &found).map(|()| true)
}

async fn measure(common: &Common, args: &Against, targets: &[Target; 2]) -> Result<Vec<Round>> {
    let (load, queues) = (&args.load, queue_names("bench", args.load.queues));
    let clients = [targets[0].client().await?, targets[1].client().await?];
    for client in &clients {
        make_queues(&Run::new(client.clone(), None), &queues, &Queue::default()).await?;
    }
    let (mut rounds, mut before) = (Vec::new(), None);
    // The first round warms up.
    for _ in 0..=args.rounds {
        let mut wall = [Duration::ZERO; 2];
        // In this order, a steady change of the machine's speed is the same for both.
        for side in [0, 1, 1, 0] {
            // The cluster's own counts are not asked for, because that would cost it CPU time too.
            let (run, start) = (Run::new(clients[side].clone(), None), Instant::now());
            lifecycle::drive(common, load, &run, &queues).await;
            wall[side] += start.elapsed();
            run.end().await?;
            if let Some(rate) = run.pacing.rate().filter(|rate| rate.missed) {
                println!("{rate}");
            }
            let (balance, ended) = (run.ledger.balance(), run.ledger.ended.get());
            ensure!(
                ended == u64::from(load.total_jobs()) && balance.problems().count() == 0,
                "not every job ended exactly once: {balance:?}"
            );
        }
        let now = [
            targets[0].cpu_time().await?,
            targets[1].cpu_time().await.context("cannot read the CPU time of the other version")?,
        ];
        rounds.extend(before.replace(now).map(|before| Round { cpu: [now[0] - before[0], now[1] - before[1]], wall }));
    }
    Ok(rounds)
}

/// `jobs`: of each cluster in a round.
fn compare(rounds: &[Round], jobs: u32) -> Comparison {
    let cpu: Vec<_> = rounds.iter().map(|round| round.cpu).collect();
    let inverse_wall: Vec<_> = rounds.iter().map(|round| [round.wall[1], round.wall[0]]).collect();
    let ([this, other], (ratio, ratio_error)) = (means(&cpu), ratio_of(&cpu));
    let (rate_ratio, rate_ratio_error) = ratio_of(&inverse_wall);
    Comparison {
        rounds: rounds.len(),
        this_cpu_us_per_job: this * 1e6 / f64::from(jobs),
        other_cpu_us_per_job: other * 1e6 / f64::from(jobs),
        ratio,
        ratio_error,
        rate_ratio,
        rate_ratio_error,
    }
}

fn means(pairs: &[[Duration; 2]]) -> [f64; 2] {
    [0, 1].map(|side| pairs.iter().map(|pair| pair[side].as_secs_f64()).sum::<f64>() / pairs.len() as f64)
}

/// The ratio of the first times to the second ones, and half the width of its confidence interval.
fn ratio_of(pairs: &[[Duration; 2]]) -> (f64, f64) {
    let (count, [first, second]) = (pairs.len() as f64, means(pairs));
    let ratio = first / second;
    let squares: f64 = pairs.iter().map(|[a, b]| (a.as_secs_f64() - ratio * b.as_secs_f64()).powi(2)).sum();
    (ratio, ERRORS * (squares / (count - 1.0) / count).sqrt() / second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_the_machine_s_speed_is_no_error_of_the_ratio() {
        let round = |ms: [u64; 2]| Round { cpu: ms.map(Duration::from_millis), wall: ms.map(Duration::from_millis) };
        let of = |rounds: [[u64; 2]; 2]| compare(&rounds.map(round), 1_000);
        let steady = of([[1_100, 1_000], [2_200, 2_000]]);
        assert!((steady.ratio - 1.1).abs() < 1e-9 && steady.ratio_error < 1e-9, "{steady:?}");
        assert!((steady.rate_ratio - 1.0 / 1.1).abs() < 1e-9, "{steady:?}");
        assert!((steady.other_cpu_us_per_job - 1_500.0).abs() < 1e-6);
        assert!((of([[900, 1_000], [1_100, 1_000]]).ratio_error - 0.2).abs() < 1e-9);
    }
}
