//! `latency`: submits at a fixed rate, whatever the cluster does, and measures how long each step takes from when it
//! was due.

use crate::args::{Common, Latency};
use crate::harness::cluster::Target;
use crate::harness::load::{Load, finish_all, make_queues, queue_names};
use crate::harness::mark::Bodies;
use crate::harness::measure::monitor::Monitor;
use crate::harness::outcome::{Outcome, conclude, report_on};
use crate::harness::report::Report;
use crate::harness::run::Run;
use anyhow::{Result, ensure};
use moso_proto::object::Queue;
use std::sync::Arc;

/// When a submission is due, in µs after the first one.
fn due_us(submission: u32, rate: f64) -> u64 {
    (f64::from(submission) * 1e6 / rate) as u64
}

pub async fn run(common: &Common, args: &Latency) -> Result<bool> {
    let Latency { rate, batch, body, seconds, workers, .. } = args;
    let title = format!(
        "latency: {rate} submissions/s of {batch} jobs of {body} bytes for {seconds} s, {workers} workers waiting"
    );
    report_on(common, &title, async |target| command(common, args, target).await).await
}

pub async fn command(common: &Common, args: &Latency, target: &Target) -> Result<Outcome> {
    let seconds = args.warmup + args.seconds;
    let submissions = (args.rate * seconds as f64).ceil();
    let jobs = job_count(submissions * f64::from(args.batch))?;
    let queues = queue_names(&target.namespace.name("bench"), args.queues);
    let run = Run::new(target.client().await?, None);
    make_queues(&run, &queues, &Queue::default()).await?;
    let bodies = Bodies::new(common.seed, args.body);
    let load = Load::new(queues.clone(), jobs, args.batch, bodies);
    let jobs = u64::from(jobs);

    for index in 0..args.workers as usize {
        let worker = finish_all(run.clone(), index, queues.clone(), args.batch);
        run.spawn(worker);
    }
    let monitor = Monitor::start(common, &run, "latency", jobs).await;
    let begin_us = run.now_us();
    submit_at_rate(&run, &load, args.submitters, args.rate);
    if args.warmup > 0 {
        tokio::time::sleep_until(run.moment(begin_us + args.warmup * 1_000_000)).await;
        run.latencies.reset();
    }
    run.wait_ended(common.timeout, jobs).await;
    let mut report = Report::new("latency", common.seed, jobs);
    report.batch = Some(args.batch);
    report.body_bytes = Some(args.body);
    conclude(run, monitor, report, &queues).await
}

/// Converts a number of jobs to an integer, rounding up.
pub fn job_count(jobs: f64) -> Result<u32> {
    let max = u32::MAX;
    ensure!(
        jobs < f64::from(max),
        "too many jobs for one run: {jobs}, the maximum is {max}; lower --rate or --seconds"
    );
    Ok(jobs.ceil() as u32)
}

/// `rate`: submissions per second.
pub fn submit_at_rate(run: &Arc<Run>, load: &Arc<Load>, streams: u32, rate: f64) {
    let (number, begin_us, batches, load) = (run.number, run.now_us(), load.batches(), load.clone());
    let submissions = (0..batches).map(move |batch| {
        let at_us = begin_us + due_us(batch, rate);
        (at_us, load.submission(number, batch, at_us))
    });
    run.submit_when_due(streams, submissions);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn submissions_are_due_evenly() {
        assert_eq!(due_us(0, 250.0), 0);
        assert_eq!(due_us(1, 250.0), 4_000);
        assert_eq!(due_us(250_000, 250.0), 1_000_000_000);
        assert_eq!(due_us(u32::MAX, 0.5), 8_589_934_590_000_000);
    }
}
