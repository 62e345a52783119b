//! Derives the numbers of jobs and slots for one rate from the options.

use crate::args::Capacity;
use anyhow::{Result, ensure};
use humantime::format_duration;
use std::ops::RangeInclusive;

/// Maximum number of jobs that run at once. Each is a task in the generator's memory.
const RUNNING_MAX: f64 = 2e6;
/// Maximum number of jobs in one trial.
const JOBS_MAX: f64 = 4e9;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sizes {
    /// Slots of each worker.
    pub slots: u32,
    /// Jobs that are already running when the load begins, as if it had been there for a long time.
    pub initial_jobs: u32,
}

impl Sizes {
    /// Fails if the rate is outside [`rates`].
    pub fn new(args: &Capacity, rate: f64) -> Result<Sizes> {
        let &Capacity { batch, workers, seconds, .. } = args;
        let running = rate * args.job_duration.as_secs_f64();
        let load = format!("{rate} jobs/s of {} each need {running:.0} slots", format_duration(args.job_duration));
        ensure!(
            rate <= rate_of_slots(args),
            "{load}, but the workers have {workers} × {}: raise --workers, or set --slots to at least {}",
            args.slots.unwrap_or_default(),
            (running / f64::from(workers)).ceil()
        );
        let (least, most) = rates(args).into_inner();
        ensure!(
            rate >= least,
            "{rate} jobs/s do not fill a batch of {batch} in {seconds} s: raise --seconds or lower --batch"
        );
        ensure!(
            rate <= most,
            "one generator runs at most {RUNNING_MAX} jobs at once and {JOBS_MAX} in a test, which allows \
             {most:.1} jobs/s with these options, not {rate}: divide the load among several generators"
        );
        // There is also room for all jobs that arrive within the latency limit, so that no job is late for lack of a slot.
        let ample = running + rate * args.latency_limit.as_secs_f64() + f64::from(batch);
        let slots = args.slots.unwrap_or((ample / f64::from(workers)).ceil() as u32);
        Ok(Sizes { slots, initial_jobs: running as u32 / batch * batch })
    }
}

/// The rate at which all slots are busy. It is infinite without `--slots`, and for jobs that take no time.
pub fn rate_of_slots(args: &Capacity) -> f64 {
    args.slots.map_or(f64::INFINITY, f64::from) * f64::from(args.workers) / args.job_duration.as_secs_f64()
}

/// The rates that can be tested with these options.
pub fn rates(args: &Capacity) -> RangeInclusive<f64> {
    let seconds = f64::from(args.seconds);
    let generator = (RUNNING_MAX / args.job_duration.as_secs_f64()).min(JOBS_MAX / (seconds + f64::from(args.warmup)));
    f64::from(args.batch) / seconds..=rate_of_slots(args).min(generator)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Command, parse};

    fn plan(options: &str) -> Result<Sizes> {
        let Command::Capacity(args) = parse(&format!("capacity {options}"))?.command else { unreachable!() };
        Sizes::new(&args, args.rate)
    }

    #[test]
    fn long_jobs_are_running_from_the_start() {
        let plan = plan("--rate 50 --job-duration 1h --batch 10 --workers 100").unwrap();
        assert_eq!((plan.initial_jobs, plan.slots), (180_000, 1_801));
    }

    #[test]
    fn an_impossible_load_is_refused_with_its_remedy() {
        assert_eq!(plan("--rate 16 --job-duration 2s --workers 4 --slots 8").unwrap().initial_jobs, 32);
        assert_eq!(plan("--rate 5000 --workers 1 --slots 1").unwrap().initial_jobs, 0);
        for (options, remedy) in [
            ("--rate 100 --job-duration 2s --workers 4 --slots 8", "--slots to at least 50"),
            ("--rate 1 --batch 100", "raise --seconds"),
            ("--rate 1000 --job-duration 1h", "several generators"),
            ("--rate 1e12", "several generators"),
        ] {
            let error = plan(options).unwrap_err().to_string();
            assert!(error.contains(remedy), "{options}: {error}");
        }
    }
}
