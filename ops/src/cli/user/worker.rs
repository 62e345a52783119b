//! `moso worker`: runs a queue's commands as processes.

use crate::cli::output::Output;
use crate::cli::{connect, input};
use crate::format::text;
use anyhow::Result;
use clap::Args;
use moso_client::{Client, Discovery, Leaving};
use moso_proto::worker::OUTAGE_GRACE_S_MAX;
use moso_runner::{Allocation, Cause, END_MARGIN, Ended, Event, Runner, RunnerHandle};
use serde_json::json;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// The hidden command that ends a worker's jobs if the worker is killed.
pub const GUARD: &str = "guard-jobs";
/// How long a worker in a batch job stays without work, and without its cluster.
const PATIENCE: Duration = Duration::from_secs(300);

#[derive(Debug, Args)]
pub struct WorkerArgs {
    /// Queue to take jobs from; may be repeated, in order of preference.
    #[arg(long = "queue", short, required = true)]
    queues: Vec<String>,
    /// Number of jobs to run at once, whatever cores they ask for. Default: as many as the cores allow.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    slots: Option<u32>,
    /// While jobs take less than a quarter of a second, lease up to this many ahead, so that no slot waits for the
    /// cluster. They count as running for caps, and go back to their queue if they cannot start within a second.
    /// Default: up to 64, and only while jobs succeed within 50 ms and have an attempt to spare.
    #[arg(long, value_name = "JOBS", value_parser = clap::value_parser!(u32).range(0..=1_000))]
    prefetch: Option<u32>,
    /// Name of this machine, for people. Default: the host name.
    #[arg(long, value_name = "NAME")]
    node_name: Option<String>,
    /// Cores for all jobs together, or for each job if --slots is given; 0: do not count them. Default: those of this
    /// machine.
    #[arg(long)]
    cores: Option<u32>,
    /// Memory, such as 2G, as for --cores. Default: that of this machine, for all jobs together.
    #[arg(long, value_parser = input::mebibytes, value_name = "SIZE")]
    memory: Option<u32>,
    /// Scratch space, such as 20G, as for --cores. Default: what is free in this folder, for all jobs together.
    #[arg(long, value_parser = input::mebibytes, value_name = "SIZE")]
    disk: Option<u32>,
    /// GPUs for all jobs together, of which each job sees only its own; 0: do not count them, and let jobs see all.
    /// Default: those of this machine.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1_000))]
    gpus: Option<u32>,
    /// Something else that this machine has a number of, such as fpga=2; may be repeated.
    #[arg(long = "resource", value_parser = input::count, value_name = "NAME=N")]
    resources: Vec<(String, u32)>,
    /// Where jobs get their folders. Default: the batch job's folder for temporary files, or else this folder.
    #[arg(long, value_name = "FOLDER")]
    scratch: Option<PathBuf>,
    /// Have ended after this time: take only jobs that end earlier, and give back those that do not. Default: the end of
    /// the batch job, if Slurm says it.
    #[arg(long, value_parser = time_limit, value_name = "TIME")]
    time_limit: Option<Duration>,
    /// End after this time without a job; 0: never. Default: 5m in a batch job, else never.
    #[arg(long, value_parser = input::timeout, value_name = "TIME")]
    idle_timeout: Option<Duration>,
    /// Fail after this time without the cluster; 0: never. Default: in a batch job 5m, but not while jobs or results
    /// are within --outage-grace; else never.
    #[arg(long, value_parser = input::timeout, value_name = "TIME")]
    cut_off_timeout: Option<Duration>,
    /// How long jobs stay suspended while the cluster does not answer, before they are killed; 0: kill them at once.
    #[arg(long, value_parser = outage_grace, value_name = "TIME", default_value = "1h")]
    outage_grace: Duration,
    /// How long running jobs may go on after SIGTERM, before they are given back. Default: not at all in a batch job, else
    /// as long as they take.
    #[arg(long, value_parser = input::timeout, value_name = "TIME")]
    drain_timeout: Option<Duration>,
    /// Take only jobs with this label: user, managed, test, unified or another.
    #[arg(long, default_value = "", hide_default_value = true)]
    label: String,
    /// Tag that this machine offers; may be repeated.
    #[arg(long = "tag")]
    tags: Vec<String>,
    /// Python for the calls of `moso.Executor`, with the package cloudpickle; may be repeated for several versions. Default:
    /// python3 beside this program, and on the PATH.
    #[arg(long = "python", value_name = "PROGRAM")]
    pythons: Vec<String>,
    #[arg(skip)]
    allocation: Option<Allocation>,
}

fn time_limit(text: &str) -> Result<Duration, String> {
    let too_short = format!("must be more than {} s, which a worker keeps for giving jobs back", END_MARGIN.as_secs());
    Some(input::duration(text)?).filter(|time| *time > END_MARGIN).ok_or(too_short)
}

fn outage_grace(text: &str) -> Result<Duration, String> {
    let too_long = format!("must be at most {} days, the longest that a lease allows", OUTAGE_GRACE_S_MAX / 86_400);
    Some(input::timeout(text)?).filter(|time| time.as_secs() <= u64::from(OUTAGE_GRACE_S_MAX)).ok_or(too_long)
}

impl WorkerArgs {
    /// Prepares this process, which must have no children yet.
    pub fn prepare(&mut self) {
        self.allocation = Allocation::find();
        if let Err(error) = moso_runner::adopt_orphans() {
            tracing::warn!("processes that leave their job's process group may outlive the job: {error}");
        }
    }

    /// The time-out that holds. `None`: never.
    fn or_default(&self, given: Option<Duration>) -> Option<Duration> {
        given.or(self.allocation.as_ref().map(|_| PATIENCE)).filter(|time| !time.is_zero())
    }

    pub async fn run(self, cluster: &Discovery, out: &Output) -> Result<()> {
        let ends_at = self.time_limit.map(|time| Instant::now() + time);
        let patience = self.or_default(self.cut_off_timeout).into_iter().chain(self.time_limit).min();
        let client = connect::client_when_up(cluster, patience).await?;
        let ending = Ending { drain_timeout: self.drain_timeout, is_in_allocation: self.allocation.is_some() };
        let runner = ends_at.into_iter().fold(self.runner(&client), Runner::ends_at);
        let signals = tokio::spawn(ending.on_signals(runner.handle())?);
        moso_runner::hide_environment()?;
        let report = runner.run().await;
        signals.abort();
        let report = report?;
        let value = json!({
            "finished": report.finished,
            "failed": report.failed,
            "cancelled": report.cancelled,
            "released": report.released,
            "lost": report.lost,
            "refused": report.refused,
        });
        out.show(&value, |_| {
            format!(
                "{} finished, {} failed, {} cancelled, {} released, {} lost",
                report.finished, report.failed, report.cancelled, report.released, report.lost
            )
        })
    }

    fn runner(self, client: &Client) -> Runner {
        // This path stays valid when an upgrade replaces the program's file.
        let mut guard = Command::new("/proc/self/exe");
        guard.arg(GUARD);
        let mut runner = Runner::new(client).guard_program(guard).on_event(print).outage_grace(self.outage_grace);
        runner = self.or_default(self.idle_timeout).into_iter().fold(runner, Runner::idle_timeout);
        let cut_off =
            if self.cut_off_timeout.is_some() { Runner::cut_off_timeout } else { Runner::patient_cut_off_timeout };
        runner = self.or_default(self.cut_off_timeout).into_iter().fold(runner, cut_off);
        runner = self.allocation.into_iter().fold(runner.label(self.label), Runner::allocation);
        runner = self.gpus.into_iter().fold(runner, Runner::gpus);
        runner = self.resources.into_iter().fold(runner, |runner, (name, count)| runner.count(&name, count));
        runner = self.scratch.into_iter().fold(runner, Runner::folder);
        runner = self.queues.into_iter().fold(runner, Runner::queue);
        runner = self.pythons.into_iter().fold(runner, Runner::python);
        runner = self.tags.into_iter().fold(runner, Runner::tag);
        runner = self.node_name.into_iter().fold(runner, Runner::name);
        runner = self.slots.into_iter().fold(runner, Runner::slots);
        runner = self.cores.into_iter().fold(runner, Runner::cores);
        runner = self.memory.into_iter().fold(runner, Runner::memory_mib);
        runner = self.disk.into_iter().fold(runner, Runner::disk_mib);
        self.prefetch.into_iter().fold(runner, |runner, jobs| runner.prefetch(jobs as usize))
    }
}

/// What signals do to a worker.
struct Ending {
    drain_timeout: Option<Duration>,
    is_in_allocation: bool,
}

impl Ending {
    /// The first SIGTERM or Ctrl-C lets running jobs end; the second kills them and returns them to the queue. A closed
    /// terminal and a batch system's warning count only as the first. A batch system sends SIGKILL soon after SIGTERM.
    fn on_signals(self, handle: RunnerHandle) -> Result<impl Future<Output = ()> + Send> {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut warning = signal(SignalKind::user_defined1())?;
        let mut hangup = signal(SignalKind::hangup())?;
        let timeout = self.drain_timeout.or(self.is_in_allocation.then_some(Duration::ZERO));
        let give_back =
            move |handle: &RunnerHandle| if self.is_in_allocation { handle.evict() } else { handle.abort() };
        Ok(async move {
            let (mut is_draining, mut deadline) = (false, None::<Instant>);
            loop {
                let is_sigterm = tokio::select! {
                    _ = terminate.recv() => true,
                    _ = interrupt.recv() => false,
                    _ = warning.recv() => {
                        say("moso: SIGUSR1: waiting for running jobs, taking no more\n");
                        handle.drain();
                        continue;
                    }
                    _ = hangup.recv() => {
                        // The client compares the files with what it has read before it uses them.
                        say("moso: SIGHUP: jobs continue; changed token and certificate files are read again\n");
                        continue;
                    }
                    () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now).into()), if deadline.is_some() => {
                        deadline = None;
                        say("moso: giving the running jobs back\n");
                        give_back(&handle);
                        continue;
                    }
                };
                let is_closed = moso_node::hangup::was_terminal_closed();
                if is_sigterm && !is_closed && timeout == Some(Duration::ZERO) {
                    give_back(&handle);
                    say("moso: SIGTERM: giving the running jobs back\n");
                } else if !std::mem::replace(&mut is_draining, true) {
                    say("moso: waiting for running jobs, taking no more; Ctrl-C again kills them\n");
                    handle.drain();
                    deadline = timeout.filter(|_| is_sigterm).map(|time| Instant::now() + time);
                } else if !is_closed {
                    give_back(&handle);
                }
            }
        })
    }
}

fn leaving(why: Leaving) -> &'static str {
    match why {
        Leaving::Idle => "no job has come within --idle-timeout",
        Leaving::TimeIsUp => "its time is up, and running jobs go back to their queues",
        Leaving::CutOff => "the cluster has not answered within --cut-off-timeout",
        Leaving::Drained => "somebody has drained it; running jobs end first",
        _ => "somebody has stopped it, and running jobs go back to their queues",
    }
}

fn print(event: Event<'_>) {
    let (job, text) = match event {
        Event::Ended { job, ended, .. } => (job, summary(ended)),
        Event::Failed { job, reason, .. } => (job, reason.to_owned()),
        Event::NotStarted { job, reason, .. } => (job, format!("not started, and returned to its queue: {reason}")),
        Event::Leaving(why) => return say(&format!("moso: the worker ends: {}\n", leaving(why))),
        _ => return,
    };
    say(&format!("job {} attempt {}: {text}\n", job.id, job.attempt));
}

/// Prints a line with one write. Jobs must still be reported when the terminal is closed.
fn say(line: &str) {
    let _ = std::io::stderr().write_all(line.as_bytes());
}

fn summary(ended: &Ended) -> String {
    let why = match ended.cause {
        Cause::WallTime => ", wall time exceeded".into(),
        Cause::Memory(_) => ", memory exceeded".into(),
        Cause::Stopped(stop) => format!(", stopped: {stop:?}").to_lowercase(),
        _ => String::new(),
    };
    let cpu = match ended.cpu.as_millis() as u64 {
        0 => "0s".into(),
        ms => text::span_ms(ms),
    };
    // Short jobs end before their memory can be measured.
    let peak = match ended.memory_peak_kib {
        0 => String::new(),
        kib => format!(", {}", text::bytes(kib.saturating_mul(1024))),
    };
    format!("{}{why}, {cpu} CPU{peak}", ended.exit())
}
