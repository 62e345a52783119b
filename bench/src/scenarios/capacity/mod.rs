//! `capacity`: tests whether a cluster carries a given load, or searches for the highest rate that it carries.
//!
//! `plan`, `verdict` and `search` are pure. `trial` and `jobs` apply the load.

mod jobs;
mod overload;
mod plan;
mod report;
mod search;
mod threads;
mod trial;
mod verdict;

use crate::args::{Capacity, Common};
use crate::harness::cluster::{Target, on_cluster};
use crate::harness::report::write_json;
use anyhow::Result;
use humantime::format_duration;
use plan::Plan;
use report::{Report, jobs_per_s};
use search::Search;
use trial::Testbed;
use verdict::Verdict;

/// Returns whether a rate passed and every job ran exactly once.
pub async fn run(common: &Common, args: &Capacity) -> Result<bool> {
    let (least, most) = plan::rates(args).into_inner();
    // An impossible load is refused before any cluster is started or contacted.
    let first = Plan::new(args, if args.search { args.rate.min(most).max(least) } else { args.rate })?;
    on_cluster(common, async |target| measure(common, args, target, first).await).await
}

async fn measure(common: &Common, args: &Capacity, target: &Target, mut plan: Plan) -> Result<bool> {
    let Capacity { body, batch, workers, percentile, seconds, .. } = args;
    let [duration, limit] = [args.job_duration, args.latency_limit].map(format_duration);
    println!(
        "capacity: jobs of {duration} and {body} bytes in batches of {batch}; {percentile} % must start within {limit}"
    );
    let bed = Testbed::prepare(common, args, target).await?;
    let (mut search, mut trials) = (Search::new(plan::rates(args)), Vec::new());
    loop {
        println!("\n{} for {seconds} s, {workers} workers with {} slots each", jobs_per_s(plan.rate), plan.slots);
        let trial = bed.try_rate(trials.len() + 1, plan).await?;
        print!("{trial}");
        let verdict = trial.verdict;
        trials.push(trial);
        let continues = args.search && verdict != Verdict::Incorrect && trials.len() < args.trials as usize;
        match search.after(plan.rate, verdict == Verdict::Passed) {
            Some(rate) if continues => plan = Plan::new(args, rate)?,
            _ => break,
        }
    }
    let report = Report::new(&trials, bed.backlog_lost().await?);
    println!("\n{}", report.conclusion(args));
    write_json(common, &report)?;
    Ok(report.ok)
}
