//! The driver, through which every command applies its load.
//!
//! A command creates a [`Driver`] with its [`Plan`], starts a workload on the driver's [`Run`], passes the course of the
//! load to [`Driver::measure`], and gets the [`Report`] from [`Driver::conclude`]. Workloads enter each submission and
//! each job in the run's ledger.
//!
//! `ledger`, `trends`, `rate` and `draw` are pure.

pub mod budget;
pub mod census;
pub mod counter;
pub mod draw;
pub mod latency;
pub mod ledger;
mod machine;
pub mod meter;
pub mod moso;
pub mod picture;
pub mod plan;
pub mod rate;
pub mod report;
mod reported;
pub mod run;
pub mod setup;
pub mod submit;
pub mod table;
mod text;
mod threads;
pub mod trends;
pub mod work;

use crate::args::Common;
use crate::cluster::days::{DAY, Days};
use anyhow::{Context as _, Result, anyhow};
use futures::future::try_join;
use meter::Reading;
use nix::time::ClockId;
use parking_lot::Mutex;
use plan::{Check, Goal, Plan};
use report::Report;
use run::Run;
use std::sync::Arc;
use std::time::Duration;
use threads::Threads;

/// The system under test.
pub trait Server {
    /// Returns a reading with only the server's figures.
    async fn read(&self, run: &Run) -> Result<Reading>;

    /// Causes the faults that the plan asks for. The server is whole again when this returns.
    async fn disturb(&self, _: &Run) -> Result<()> {
        Ok(())
    }

    /// Runs beside the load, and fails if the run cannot go on.
    async fn watch(&self, _: &Run) -> Result<()> {
        Ok(())
    }

    /// Compares the server's jobs with the ledger, once all workers have stopped. Returns how many the server lacks.
    async fn confirm(&self, run: &Run) -> Result<u64>;
}

/// Dropping the driver ends the load.
pub struct Driver<S> {
    pub run: Arc<Run>,
    pub server: S,
    settle: Duration,
    gauge: machine::Gauge,
    measured: Mutex<Measured>,
}

#[derive(Clone, Default)]
struct Measured {
    /// From the beginning of the load to its end.
    readings: Vec<Reading>,
    /// The time and the number of ended jobs after the warm-up. The costs include it, because the nodes' counters lag
    /// under load.
    warmup: (f64, u64),
    /// When the servers had done the work that they defer.
    caught_up: Option<Reading>,
    is_generator_saturated: bool,
}

impl<S: Server> Driver<S> {
    pub fn new(common: &Common, server: S, plan: Plan) -> Driver<S> {
        let gauge = machine::Gauge::default();
        if matches!(plan.goal, Goal::Ageing) {
            gauge.calibrate();
        }
        Driver { run: Run::new(common, plan), server, settle: common.settle, gauge, measured: Mutex::default() }
    }

    /// Starts the run's clock, and takes readings until the load and the plan's faults are over.
    pub async fn measure<T>(&self, load: impl Future<Output = Result<T>>) -> Result<T> {
        let (run, first) = (&self.run, self.run.unless_failed(self.read_settled()).await?);
        *self.measured.lock() = Measured { readings: vec![first], warmup: (0.0, first.ended), ..Measured::default() };
        let threads = Threads::watch();
        run.begin();
        let load = async {
            let value = load.await?;
            // The server may still be restarting, so only its own figures are read later.
            Ok((value, self.complete(Reading::default())?, threads.any_saturated()))
        };
        let ((value, at_end, is_saturated), ()) = tokio::select! {
            done = run.unless_failed(try_join(load, self.server.disturb(run))) => done?,
            Err(error) = self.server.watch(run) => return Err(error),
            () = self.take_readings(first) => unreachable!("readings go on until they are dropped"),
        };
        let server = self.server.read(run).await.with_context(|| {
            let ledger::Tally { submitted, ended, .. } = run.tally();
            format!("the run cannot be checked, after {ended} of {submitted} jobs have ended")
        })?;
        let used = meter::Used { clients_cpu_s: at_end.used.clients_cpu_s, ..server.used };
        let Reading { nodes, memory_bytes, disk_bytes, .. } = server;
        let mut measured = self.measured.lock();
        measured.readings.push(Reading { nodes, memory_bytes, disk_bytes, used, ..at_end });
        measured.is_generator_saturated = is_saturated;
        Ok(value)
    }

    /// Ends the period whose costs are reported. [`conclude`](Self::conclude) does that unless it has been done. A
    /// second call extends it for the servers alone, since the clients only wait for work that these have deferred.
    pub async fn count_costs(&self) -> Result<()> {
        let mut reading = self.read_settled().await?;
        let caught_up = &mut self.measured.lock().caught_up;
        reading.used.clients_cpu_s = caught_up.unwrap_or(reading).used.clients_cpu_s;
        *caught_up = Some(reading);
        Ok(())
    }

    /// Lets the remaining jobs finish, stops the workers, and checks every job.
    pub async fn conclude(&self) -> Result<Report> {
        let run = &self.run;
        if self.measured.lock().caught_up.is_none() {
            self.count_costs().await?;
        }
        run.release.send_replace(true);
        let lost = run.unless_failed(self.check_jobs()).await?;
        run.progress.finish_and_clear();
        let measured = self.measured.lock().clone();
        Ok(Report::new(run, measured, lost))
    }

    /// Returns the number of lost jobs.
    async fn check_jobs(&self) -> Result<u64> {
        let run = &self.run;
        run.await_all_jobs().await;
        run.stop_workers().await;
        let (mut lost, errands) = (run.ledger.lock().lost(), run.errands_left());
        if run.tally().judge(lost).is_ok() {
            lost = self.server.confirm(run).await?;
        }
        run.note(Check::Jobs, run.tally().judge(lost));
        if !run.plants.lock().is_empty() {
            run.note(Check::Jobs, Err(anyhow!("too few submissions had to end in this run to plant all damage")));
        }
        if errands > 0 {
            run.note(Check::Jobs, Err(anyhow!("{errands} jobs or tasks were awaited in vain")));
        }
        Ok(lost)
    }

    /// Takes a reading once the nodes have told each other their counters.
    pub async fn read_settled(&self) -> Result<Reading> {
        tokio::time::sleep(self.settle).await;
        self.read().await
    }

    async fn read(&self) -> Result<Reading> {
        self.complete(self.server.read(&self.run).await?)
    }

    /// Adds the generator's figures to those of the server.
    fn complete(&self, mut reading: Reading) -> Result<Reading> {
        let (run, now, tally, machine) = (&self.run, self.run.now(), self.run.tally(), self.gauge.read());
        let cpu = Duration::from(ClockId::CLOCK_PROCESS_CPUTIME_ID.now()?);
        reading.used.clients_cpu_s = cpu.as_secs_f64() - machine.calibration_cpu_s;
        Ok(Reading {
            seconds: now.as_secs_f64(),
            days: (now + run.plan.days().map_or(Duration::ZERO, Days::ahead)).div_duration_f64(DAY),
            ended: tally.ended,
            waiting: tally.live - tally.running,
            running: tally.running,
            due: tally.due_to_run(),
            watched: *run.watched.lock(),
            machine,
            ..reading
        })
    }

    async fn take_readings(&self, mut printed: Reading) {
        let (run, plan) = (&self.run, &self.run.plan);
        let mut next_line = plan.print_every.inspect(|_| println!("{}", text::heading()));
        let (mut due, mut edges) = (Duration::ZERO, run.edges());
        loop {
            let regular = if plan.takes_readings { due + plan.reading_interval() } else { Duration::MAX };
            let ends_warmup = due < plan.warmup && regular.max(run.now()) >= plan.warmup;
            due = if ends_warmup { plan.warmup } else { regular.max(run.now()) };
            run.sleep_until(due).await;
            if ends_warmup {
                self.measured.lock().warmup = (run.now().as_secs_f64(), run.tally().ended);
            }
            // The next reading makes up for one that an overloaded node has missed.
            let Ok(reading) = self.read().await else { continue };
            let reading = Reading { has_incident: run.has_had_incident(edges), ..reading };
            edges = run.edges();
            self.measured.lock().readings.push(reading);
            let Reading { ended, waiting, running, .. } = reading;
            run.progress.set_message(format!("{ended} jobs ended, {waiting} waiting, {running} running"));
            if let Some((line, every)) = next_line.zip(plan.print_every).filter(|(line, _)| due >= *line) {
                run.progress.suspend(|| println!("{}", text::line(&printed, &reading)));
                (printed, next_line) = (reading, Some(line + every));
            }
        }
    }
}

impl<S> Drop for Driver<S> {
    fn drop(&mut self) {
        self.run.abort();
    }
}
