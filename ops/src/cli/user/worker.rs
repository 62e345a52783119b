//! `moso worker`: runs a queue's commands as processes.

mod isolation;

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
    #[arg(long = "queue", short, required_unless_present = "check_isolation")]
    queues: Vec<String>,
    /// Number of jobs to run at once, regardless of how many cores they request. Default: as many as fit on the
    /// available cores.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    slots: Option<u32>,
    /// Maximum number of jobs to prefetch to keep slots busy when jobs take less than 250 ms. Prefetched jobs count
    /// towards limits on running jobs, and are requeued if they cannot start within a second. Default: up to 64, but
    /// only while jobs succeed within 50 ms and have a retry left.
    #[arg(long, value_name = "JOBS", value_parser = clap::value_parser!(u32).range(0..=1_000))]
    prefetch: Option<u32>,
    /// Display name of this machine. Default: the host name.
    #[arg(long, value_name = "NAME")]
    node_name: Option<String>,
    /// Total cores available to jobs, or cores per job with --slots; 0 disables the limit. Default: all cores of this
    /// machine.
    #[arg(long)]
    cores: Option<u32>,
    /// Total memory available to jobs, such as 2G, or memory per job with --slots; 0 disables the limit. Default: all
    /// jobs share this machine's memory.
    #[arg(long, value_parser = input::mebibytes, value_name = "SIZE")]
    memory: Option<u32>,
    /// Total scratch space available to jobs, such as 20G, or space per job with --slots; 0 disables the limit.
    /// Default: all jobs share the free space in the scratch directory.
    #[arg(long, value_parser = input::mebibytes, value_name = "SIZE")]
    disk: Option<u32>,
    /// Total GPUs available to jobs. Each job sees only the GPUs assigned to it. With 0, GPUs are not tracked and every
    /// job sees all of them. Default: all GPUs of this machine.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1_000))]
    gpus: Option<u32>,
    /// Custom resource that this machine offers, such as fpga=2; may be repeated.
    #[arg(long = "resource", value_parser = input::count, value_name = "NAME=N")]
    resources: Vec<(String, u32)>,
    /// Where to create the jobs' working directories. Default: the batch job's temporary directory, or else the current
    /// directory.
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Exit within this time. The worker takes only jobs that can finish in time, and requeues any that do not.
    /// Default: the batch job's remaining time, if Slurm reports it.
    #[arg(long, value_parser = time_limit, value_name = "TIME")]
    time_limit: Option<Duration>,
    /// Exit after being idle for this long; 0 disables the timeout. Default: 5m in a batch job, otherwise no timeout.
    #[arg(long, value_parser = input::timeout, value_name = "TIME")]
    idle_timeout: Option<Duration>,
    /// Exit with an error if the cluster is unreachable for this long; 0 disables the timeout. Default: 5m in a batch
    /// job (extended up to --outage-grace while there are jobs or unreported results), otherwise no timeout.
    #[arg(long, value_parser = input::timeout, value_name = "TIME")]
    cut_off_timeout: Option<Duration>,
    /// How long to keep jobs suspended while the cluster is unreachable before killing them; 0 kills them immediately.
    /// Default: 1h.
    #[arg(long, value_parser = outage_grace, value_name = "TIME")]
    outage_grace: Option<Duration>,
    /// How long running jobs may continue after SIGTERM before they are requeued. Default: 0 in a batch job, otherwise
    /// no limit.
    #[arg(long, value_parser = input::timeout, value_name = "TIME")]
    drain_timeout: Option<Duration>,
    /// Take only jobs with this label, such as user, managed, test or unified.
    #[arg(long, default_value = "", hide_default_value = true)]
    label: String,
    /// Take only this user's jobs. Unless you add --isolate or --no-isolate, the worker's credentials must be this
    /// user's, which is also the default.
    #[arg(long, value_name = "USER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    owner: Option<String>,
    /// Tag that this machine offers; may be repeated.
    #[arg(long = "tag")]
    tags: Vec<String>,
    /// Python interpreter for `moso.Executor` calls, which must have cloudpickle installed; may be repeated for several
    /// versions. Default: the python3 next to this executable and the one on the PATH.
    #[arg(long = "python", value_name = "PROGRAM")]
    pythons: Vec<String>,
    #[command(flatten)]
    isolation: isolation::IsolationArgs,
    #[arg(skip)]
    allocation: Option<Allocation>,
}

fn time_limit(text: &str) -> Result<Duration, String> {
    let too_short =
        format!("must be more than {} s, the time that a worker reserves for requeuing its jobs", END_MARGIN.as_secs());
    Some(input::duration(text)?).filter(|time| *time > END_MARGIN).ok_or(too_short)
}

fn outage_grace(text: &str) -> Result<Duration, String> {
    let too_long = format!("must be at most {} days, the maximum lease duration", OUTAGE_GRACE_S_MAX / 86_400);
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
        let isolation = self.isolation.settings(cluster)?;
        if let Some(isolation) = isolation.as_ref().filter(|_| self.isolation.check_isolation) {
            isolation.check(&self.scratch.unwrap_or_else(std::env::temp_dir)).await.map_err(anyhow::Error::msg)?;
            return out.show(&json!({ "can_isolate": true }), |_| "this machine can isolate jobs".to_owned());
        }
        let trusts_all = self.isolation.no_isolate;
        let ends_at = self.time_limit.map(|time| Instant::now() + time);
        let patience = self.or_default(self.cut_off_timeout).into_iter().chain(self.time_limit).min();
        let client = connect::client_when_up(cluster, patience).await?;
        let ending = Ending { drain_timeout: self.drain_timeout, is_in_allocation: self.allocation.is_some() };
        let runner = ends_at.into_iter().fold(self.runner(&client), Runner::ends_at);
        let runner = isolation.into_iter().fold(runner, Runner::isolate);
        let runner = if trusts_all { runner.no_isolate() } else { runner };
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
        let mut runner = Runner::new(client).guard_program(guard).on_event(print);
        runner = self.outage_grace.into_iter().fold(runner, Runner::outage_grace);
        runner = self.or_default(self.idle_timeout).into_iter().fold(runner, Runner::idle_timeout);
        let cut_off =
            if self.cut_off_timeout.is_some() { Runner::cut_off_timeout } else { Runner::patient_cut_off_timeout };
        runner = self.or_default(self.cut_off_timeout).into_iter().fold(runner, cut_off);
        runner = self.allocation.into_iter().fold(runner.label(self.label), Runner::allocation);
        runner = self.owner.into_iter().fold(runner, Runner::owner);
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
                        say("moso: SIGUSR1: waiting for running jobs, not taking new ones\n");
                        handle.drain();
                        continue;
                    }
                    _ = hangup.recv() => {
                        // The client compares the files with what it has read before it uses them.
                        say("moso: SIGHUP: jobs continue; changed token and certificate files will be reloaded\n");
                        continue;
                    }
                    () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now).into()), if deadline.is_some() => {
                        deadline = None;
                        say("moso: requeuing the running jobs\n");
                        give_back(&handle);
                        continue;
                    }
                };
                let is_closed = moso_node::hangup::was_terminal_closed();
                if is_sigterm && !is_closed && timeout == Some(Duration::ZERO) {
                    give_back(&handle);
                    say("moso: SIGTERM: requeuing the running jobs\n");
                } else if !std::mem::replace(&mut is_draining, true) {
                    say("moso: waiting for running jobs, not taking new ones; press Ctrl-C again to kill them\n");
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
        Leaving::Idle => "no job arrived within --idle-timeout",
        Leaving::TimeIsUp => "time limit reached; running jobs will be requeued",
        Leaving::CutOff => "the cluster did not respond within --cut-off-timeout",
        Leaving::Drained => "it was drained; running jobs will finish first",
        _ => "it was asked to stop; running jobs will be requeued",
    }
}

fn print(event: Event<'_>) {
    let (job, text) = match event {
        Event::Ended { job, ended, .. } => (job, summary(ended)),
        Event::Failed { job, reason, .. } => (job, reason.to_owned()),
        Event::NotStarted { job, reason, .. } => (job, format!("not started, and returned to its queue: {reason}")),
        Event::Leaving(why) => return say(&format!("moso: the worker is exiting: {}\n", leaving(why))),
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
