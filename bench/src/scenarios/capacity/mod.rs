//! `capacity`: tests whether a cluster carries a given load, or searches for the highest rate that it carries.
//!
//! `plan`, `verdict` and `search` are pure. `trial` and `jobs` apply the load.

mod jobs;
mod overload;
mod plan;
mod report;
mod search;
mod trial;
mod verdict;
mod workload;

use crate::args::{Capacity, Common};
use crate::harness::cluster::{Target, on_cluster, until_interrupted};
use crate::harness::report::write_json;
use anyhow::Result;
use humantime::format_duration;
use plan::Plan;
use report::{Report, Trial, jobs_per_s};
use search::Search;
use trial::Testbed;
use verdict::Verdict;

/// Returns whether a rate passed and every job ran exactly once.
pub async fn run(common: &Common, args: &Capacity) -> Result<bool> {
    if let Some(mix) = args.mixed.mix()? {
        let search = Search::new(1.0 / f64::from(args.seconds)..=f64::MAX);
        let trials =
            try_rates(args, search, args.rate, async |_, rate| workload::try_rate(common, args, &mix, rate).await);
        return conclude(common, args, &until_interrupted(trials).await?, 0);
    }
    let (least, most) = plan::rates(args).into_inner();
    // An impossible load is refused before any cluster is started or contacted.
    let first = Plan::new(args, if args.search { args.rate.min(most).max(least) } else { args.rate })?;
    on_cluster(common, async |target| measure(common, args, target, first).await).await
}

async fn measure(common: &Common, args: &Capacity, target: &Target, first: Plan) -> Result<bool> {
    let Capacity { body, batch, workers, percentile, seconds, .. } = args;
    let [duration, limit] = [args.job_duration, args.latency_limit].map(format_duration);
    println!(
        "capacity: jobs of {duration} and {body} bytes in batches of {batch}; {percentile} % must start within {limit}"
    );
    let bed = Testbed::prepare(common, args, target).await?;
    let try_rate = async |number, rate| {
        let plan = Plan::new(args, rate)?;
        println!("\n{} for {seconds} s, {workers} workers with {} slots each", jobs_per_s(rate), plan.slots);
        bed.try_rate(number, plan).await
    };
    let trials = try_rates(args, Search::new(plan::rates(args)), first.rate, try_rate).await?;
    conclude(common, args, &trials, bed.backlog_lost().await?)
}

/// `try_rate` gets the number of the trial and its rate.
async fn try_rates(
    args: &Capacity,
    mut search: Search,
    mut rate: f64,
    try_rate: impl AsyncFn(usize, f64) -> Result<Trial>,
) -> Result<Vec<Trial>> {
    let mut trials = Vec::new();
    loop {
        let trial = try_rate(trials.len() + 1, rate).await?;
        print!("{trial}");
        let verdict = trial.verdict;
        trials.push(trial);
        let continues = args.searches() && verdict != Verdict::Incorrect && trials.len() < args.trials as usize;
        match search.after(rate, verdict == Verdict::Passed) {
            Some(next) if continues => rate = next,
            _ => return Ok(trials),
        }
    }
}

fn conclude(common: &Common, args: &Capacity, trials: &[Trial], backlog_lost: u64) -> Result<bool> {
    let report = Report::new(trials, backlog_lost);
    println!("\n{}", report.conclusion(args));
    write_json(common, &report)?;
    Ok(report.ok)
}
