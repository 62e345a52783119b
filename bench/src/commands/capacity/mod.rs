//! `capacity`: tests whether a cluster carries a given load, or searches for the highest rate that it carries.
//!
//! `plan`, `verdict` and `search` are pure. `trial` applies the load.

mod plan;
mod search;
mod trial;
mod verdict;

use crate::args::{Capacity, Common};
use crate::cluster::{Target, on_cluster, until_interrupted};
use crate::driver::report::Report;
use anyhow::Result;
use humantime::format_duration;
use plan::{Sizes, rate_of_slots};
use search::Search;
use trial::Testbed;
use verdict::Verdict;

/// The report's `jobs_per_s` is the rate that was tried.
type Trial = (Verdict, Report);

/// Returns whether a rate passed and every job ran exactly once.
pub async fn run(common: &Common, args: &Capacity) -> Result<bool> {
    if let Some(mix) = args.mixed.mix()? {
        let search = Search::new(1.0 / f64::from(args.seconds)..=f64::MAX);
        let trials = try_rates(args, search, args.rate, async |_, rate| trial::try_mix(common, args, &mix, rate).await);
        return conclude(common, args, until_interrupted(trials).await?, 0);
    }
    let (least, most) = plan::rates(args).into_inner();
    // An impossible load is refused before any cluster is started or contacted.
    let first = if args.search { args.rate.min(most).max(least) } else { args.rate };
    Sizes::new(args, first)?;
    on_cluster(common, async |target| measure(common, args, target, first).await).await
}

async fn measure(common: &Common, args: &Capacity, target: &Target, first: f64) -> Result<bool> {
    let Capacity { body, batch, percentile, .. } = args;
    let [duration, limit] = [args.job_duration, args.latency_limit].map(format_duration);
    println!(
        "capacity: jobs of {duration} and {body} bytes in batches of {batch}; {percentile} % must start within {limit}"
    );
    let bed = Testbed::prepare(common, args, target).await?;
    let try_rate = async |number, rate| bed.try_rate(number, rate).await;
    let trials = try_rates(args, Search::new(plan::rates(args)), first, try_rate).await?;
    conclude(common, args, trials, bed.backlog_lost().await?)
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
        println!("\n{} for {} s", jobs_per_s(rate), args.seconds);
        let (verdict, mut report) = try_rate(trials.len() + 1, rate).await?;
        (report.ok, report.jobs_per_s) = (verdict == Verdict::Passed, Some(rate));
        report.add("verdict", verdict);
        let problems = report.checks.values().flat_map(|check| check.problems.examples.clone());
        problems
            .chain(report.overload.clone())
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|text| report.show("problem", text));
        report.show(if report.ok { "passed" } else { "failed" }, verdict.reason().to_owned());
        print!("{}", report.figures());
        trials.push((verdict, report));
        let continues = args.searches() && verdict != Verdict::Incorrect && trials.len() < args.trials as usize;
        match search.after(rate, verdict == Verdict::Passed) {
            Some(next) if continues => rate = next,
            _ => return Ok(trials),
        }
    }
}

/// Prints a rate without meaningless digits.
fn jobs_per_s(rate: f64) -> String {
    format!("{} jobs/s", if rate < 100.0 { (rate * 1e3).round() / 1e3 } else { rate.round() })
}

/// The report is that of the highest rate that passed, unless a job went wrong.
fn conclude(common: &Common, args: &Capacity, trials: Vec<Trial>, backlog_lost: u64) -> Result<bool> {
    // A search only narrows its range, so the last pass is the highest and the last failure is the lowest.
    let last = trials.last().expect("there is always one trial");
    let best = trials.iter().rfind(|trial| trial.0 == Verdict::Passed).filter(|_| last.0 != Verdict::Incorrect);
    let failure = trials.iter().rfind(|trial| trial.0 != Verdict::Passed).map(|(verdict, report)| {
        format!("at {}, {}", jobs_per_s(report.jobs_per_s.unwrap_or_default()), verdict.reason())
    });
    let mut report = best.unwrap_or(last).1.clone();
    report.jobs_per_s = best.and(report.jobs_per_s);
    (report.ok, report.lost) = (best.is_some() && backlog_lost == 0, report.lost + backlog_lost);
    let pass = report.jobs_per_s.map(|rate| (rate, format!("PASS: the cluster carries {}", jobs_per_s(rate))));
    let conclusion = match (pass, failure) {
        _ if backlog_lost > 0 => format!("FAIL: {backlog_lost} jobs of the backlog are no longer waiting"),
        (None, failure) => format!("FAIL: {}", failure.unwrap_or_default()),
        (Some((_, pass)), Some(failure)) => format!("{pass}; {failure}"),
        (Some((_, pass)), None) if !args.searches() => pass,
        (Some((rate, pass)), None) if rate >= rate_of_slots(args) => {
            format!("{pass}; a higher rate needs more --workers or --slots")
        }
        (Some((_, pass)), None) => format!("{pass}; no rate failed, so it may carry more"),
    };
    println!("\n{conclusion}");
    report.add("trials", trials.into_iter().map(|trial| trial.1.brief()).collect::<Vec<_>>());
    report.write_files(common, &conclusion)
}
