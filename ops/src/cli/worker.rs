//! `moso worker`: runs a queue's commands as processes.

use super::exit::Usage;
use super::logs::Log;
use super::output::Output;
use super::process::guard::Guard;
use super::process::{self, Cause, Ended};
use super::{input, object, text};
use crate::data::stage::{ERROR_INPUT, ERROR_OUTPUT, Stage, patiently};
use crate::data::{Depot, Order, rucio, sees};
use anyhow::{Context, Result};
use clap::Args;
use moso_client::v1::{LeaseRequest, Outcome, Resources};
use moso_client::{Client, Job, JobOutcome, Phase, Stop, Worker, WorkerHandle, this_machine};
use moso_proto::object::{Queue, kind::QUEUE};
use nix::sys::signal::Signal;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// PanDA pilot's error code for a job that ran too long.
const ERROR_WALL_TIME: i32 = 1213;
/// PanDA pilot's error code for a payload that could not be run.
const ERROR_NOT_RUN: i32 = 1305;

/// When a signal ends a job, how long to wait for the same signal to reach the worker.
const SAME_SIGNAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub struct WorkerArgs {
    /// Queue to take jobs from; may be repeated, in order of preference.
    #[arg(long = "queue", short, required = true)]
    queues: Vec<String>,
    /// Number of jobs to run at once, whatever cores they ask for. Default: as many as the cores allow.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    slots: Option<u32>,
    /// While jobs take less than a quarter of a second, lease up to this many ahead, so that no slot waits for the cluster.
    /// They count as running for caps, and go back to their queue if they cannot start within a second. Default: up to 64,
    /// and only while jobs succeed within 50 ms and have an attempt to spare.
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
    /// Take only jobs with this label: user, managed, test, unified or another.
    #[arg(long, default_value = "", hide_default_value = true)]
    label: String,
    /// Tag that this machine offers; may be repeated.
    #[arg(long = "tag")]
    tags: Vec<String>,
}

impl WorkerArgs {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        if self.queues.iter().any(String::is_empty) {
            return Err(Usage("the name of a queue must not be empty".into()).into());
        }
        let free = nix::sys::statvfs::statvfs(".").context("cannot find out how much disk space is free")?;
        let free = free.blocks_available().saturating_mul(free.fragment_size()) >> 20;
        let found = Resources { disk_mib: u32::try_from(free).unwrap_or(u32::MAX).max(1), ..this_machine() };
        let (each, all) = self.offers(found);
        let queues = known(client, &self.queues).await?;
        let folders = queues.values().flat_map(|queue| &queue.tags);
        let folders = folders.filter(|tag| sees::folder(tag).is_some_and(Path::is_dir));
        let tags = self.tags.into_iter().chain(folders.cloned()).collect();
        let name = self.node_name.unwrap_or_else(host_name);
        let offer = LeaseRequest {
            cores: each.cores,
            memory_mib: each.memory_mib,
            disk_mib: each.disk_mib,
            label: self.label,
            tags,
            ..LeaseRequest::default()
        };
        let mut worker = Worker::new(client).name(format!("{name}:{}", std::process::id())).machine(all).offer(offer);
        if let Some(slots) = self.slots {
            worker = worker.slots(slots as usize);
        }
        let worker = match self.prefetch {
            Some(jobs) => worker.prefetch(jobs as usize),
            None => worker.prefetch_cautiously(),
        };
        let worker = self.queues.into_iter().fold(worker, Worker::queue);
        let (stopping, stopped) = watch::channel(false);
        let signals = tokio::spawn(end_on_signals(worker.handle(), stopping)?);
        let guard = Guard::start().context("cannot start the process that ends jobs if this worker is killed")?;
        // Jobs of the same user could otherwise read the worker's environment in /proc.
        nix::sys::prctl::set_dumpable(false).context("cannot hide the worker's environment from jobs")?;
        let host = Arc::new(Host { depot: Arc::new(Depot::new(client, guard)), queues, stopped });
        let report = worker.run(move |job| Box::pin(run_job(job, host.clone()))).await;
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
}

/// The queues that exist.
async fn known(client: &Client, queues: &[String]) -> Result<BTreeMap<String, Queue>> {
    let mut known = BTreeMap::new();
    for name in queues {
        let found = loop {
            match object::find::<Queue>(client, QUEUE, name).await {
                // The client has waited before it gave up.
                Err(error) if error.downcast_ref().is_some_and(moso_client::Error::is_retryable) => {}
                found => break found?,
            }
        };
        known.extend(found.map(|(queue, _)| (name.clone(), queue)));
    }
    Ok(known)
}

impl WorkerArgs {
    /// What each job may use, and what all may use together. 0: not limited.
    fn offers(&self, found: Resources) -> (Resources, Resources) {
        let (cores, memory_mib, disk_mib) = (self.cores, self.memory, self.disk);
        let Some(slots) = self.slots else {
            let all = Resources {
                cores: cores.unwrap_or(found.cores),
                memory_mib: memory_mib.unwrap_or(found.memory_mib),
                disk_mib: disk_mib.unwrap_or(found.disk_mib),
            };
            return (Resources::default(), all);
        };
        let each = Resources {
            cores: cores.unwrap_or(found.cores.max(slots)),
            memory_mib: memory_mib.unwrap_or(0),
            disk_mib: disk_mib.unwrap_or(0),
        };
        let all = Resources {
            cores: 0,
            memory_mib: memory_mib.map_or(found.memory_mib, |_| 0),
            disk_mib: disk_mib.map_or(found.disk_mib, |_| 0),
        };
        (each, all)
    }
}

/// What the jobs of a worker share.
struct Host {
    depot: Arc<Depot>,
    queues: BTreeMap<String, Queue>,
    /// Whether the worker was told to end.
    stopped: watch::Receiver<bool>,
}

impl Host {
    async fn log(&self, job: &Job) -> Result<Option<Log>> {
        let Some(queue) = self.queues.get(&job.queue) else { return Ok(None) };
        Log::create(queue, (job.task, job.id, job.attempt), self.depot.folder().await?)
    }
}

/// The first SIGTERM or Ctrl-C lets running jobs end; the second kills them and returns them to the queue.
fn end_on_signals(handle: WorkerHandle, stopping: watch::Sender<bool>) -> Result<impl Future<Output = ()> + Send> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        let mut count = 0;
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            count += 1;
            stopping.send_replace(true);
            match count {
                1 => {
                    eprintln!("moso: waiting for running jobs, taking no more; Ctrl-C again kills them");
                    handle.drain();
                }
                _ => handle.abort(),
            }
        }
    })
}

async fn run_job(job: Job, host: Arc<Host>) -> JobOutcome {
    let order = match Order::decode(&job.body_type, &job.body) {
        Ok(order) => order,
        Err(text) => return JobOutcome::failed("worker", ERROR_NOT_RUN, text).no_retry(),
    };
    if let Some(set) = &order.closes {
        return match patiently(|| rucio::close(set)).await {
            Ok(()) => JobOutcome::finished(),
            Err(error) => JobOutcome::failed("worker", ERROR_OUTPUT, format!("cannot close {set}: {error:#}")),
        };
    }
    if let Some((set, site)) = &order.brings {
        return match rucio::bring(set, site).await {
            Ok(()) => JobOutcome::finished(),
            Err(error) => JobOutcome::failed("worker", ERROR_INPUT, format!("{error:#}")),
        };
    }
    job.set_phase(Phase::Starting);
    let stage = tokio::select! {
        stage = Box::pin(Stage::new(&job, order, &host.depot)) => stage,
        _ = job.stopped() => return JobOutcome::cancelled(),
    };
    let stage = match stage {
        Ok(stage) => stage,
        Err(outcome) => {
            say(&job, &outcome.result().errors[0].text);
            return outcome;
        }
    };
    job.set_phase(Phase::Running);
    let command = &stage.command;
    let mut env = vec![
        ("MOSO_JOB_ID", job.id.to_string()),
        ("MOSO_TASK_ID", job.task.to_string()),
        ("MOSO_ARRAY_INDEX", job.index.to_string()),
        ("MOSO_ATTEMPT", job.attempt.to_string()),
        ("MOSO_QUEUE", job.queue.clone()),
        ("MOSO_CORES", job.needs.cores.max(1).to_string()),
    ];
    if job.needs.memory_mib > 0 {
        env.push(("MOSO_MEMORY_MIB", job.needs.memory_mib.to_string()));
    }
    let usage = |cpu, kib| job.set_usage(cpu, kib);
    let log = host.log(&job).await.unwrap_or_else(|error| {
        eprintln!("moso: {error:#}");
        None
    });
    let file = log.as_ref().and_then(|log| log.file.try_clone().ok());
    let ended = process::run(command, &env, job.wall_time, job.stopped(), &host.depot.guard, usage, file).await;
    if let Some(log) = log {
        log.finish().await;
    }
    match ended {
        Ok(ended) => {
            say(&job, &summary(&ended));
            if ended_with_worker(&ended, host.stopped.clone()).await {
                return JobOutcome::released();
            }
            match outcome(&ended) {
                outcome if outcome.outcome() == Outcome::Finished => stage.finish(&job, outcome).await,
                outcome => outcome,
            }
        }
        Err(error) => {
            let folder = command.cwd.as_ref().map(|folder| format!(" in {folder}")).unwrap_or_default();
            let text = format!("cannot start {}{folder}: {error}", command.argv[0]);
            say(&job, &text);
            JobOutcome::failed("worker", ERROR_NOT_RUN, text)
        }
    }
}

fn say(job: &Job, text: &str) {
    // Standard error has no buffer, so each part would be a write of its own.
    let line = format!("job {} attempt {}: {text}\n", job.id, job.attempt);
    eprint!("{line}");
}

/// Whether the signal that stops the worker also ended the job, as when systemd stops a service. The job then runs again
/// elsewhere.
async fn ended_with_worker(ended: &Ended, mut stopped: watch::Receiver<bool>) -> bool {
    // A shell exits with this code when the signal has ended its command.
    let by_signal = [Signal::SIGTERM, Signal::SIGINT].iter().any(|signal| ended.exit_code == 128 + *signal as i32);
    ended.cause == Cause::Exited
        && by_signal
        && tokio::time::timeout(SAME_SIGNAL, stopped.wait_for(|stopped| *stopped)).await.is_ok_and(|told| told.is_ok())
}

fn outcome(ended: &Ended) -> JobOutcome {
    let outcome = match ended.cause {
        // It was asked to end and did so successfully: its work counts.
        Cause::Exited | Cause::Stopped(Stop::SoftKilled) if ended.exit_code == 0 => JobOutcome::finished(),
        Cause::Exited => JobOutcome::failed("exe", ended.exit_code, why(ended)),
        Cause::WallTime => JobOutcome::failed("worker", ERROR_WALL_TIME, "exceeded its wall time").error(
            "exe",
            ended.exit_code,
            how(ended),
        ),
        Cause::Stopped(_) => JobOutcome::cancelled(),
    };
    outcome.exit_code(ended.exit_code).output(ended.output.clone()).usage(ended.cpu, ended.memory_peak_kib)
}

fn how(ended: &Ended) -> String {
    match ended.signal {
        Some(signal) => format!("killed by {signal}"),
        None => format!("exit code {}", ended.exit_code),
    }
}

/// With what the command said last, by which people and retry rules tell failures apart.
fn why(ended: &Ended) -> String {
    let output = String::from_utf8_lossy(&ended.output);
    let last = output.lines().map(str::trim).rfind(|line| !line.is_empty());
    last.map_or_else(|| how(ended), |last| format!("{}: {last}", how(ended)))
}

fn summary(ended: &Ended) -> String {
    let why = match ended.cause {
        Cause::Exited => String::new(),
        Cause::WallTime => ", wall time exceeded".into(),
        Cause::Stopped(stop) => format!(", stopped: {stop:?}").to_lowercase(),
    };
    let cpu = match ended.cpu.as_millis() as u64 {
        0 => "0s".into(),
        ms => text::span_ms(ms),
    };
    // Short jobs end before it can be measured.
    let peak = match ended.memory_peak_kib {
        0 => String::new(),
        kib => format!(", {}", text::bytes(kib.saturating_mul(1024))),
    };
    format!("{}{why}, {cpu} CPU{peak}", how(ended))
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    match name.trim() {
        "" => "worker".into(),
        name => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        worker: WorkerArgs,
    }

    fn ended(cause: Cause, exit_code: i32) -> Ended {
        Ended {
            cause,
            exit_code,
            signal: (exit_code > 128).then_some(Signal::SIGTERM),
            output: "printed\nno table\n\n".into(),
            cpu: Duration::from_millis(1_500),
            memory_peak_kib: 2_048,
        }
    }

    #[test]
    fn slots_are_counted_instead_of_cores() {
        let machine = Resources { cores: 4, memory_mib: 8_000, disk_mib: 50_000 };
        let offers = |line: &str| {
            let line = format!("worker --queue Q {line}");
            Line::parse_from(line.split_whitespace()).worker.offers(machine)
        };
        let of = |cores, memory_mib, disk_mib| Resources { cores, memory_mib, disk_mib };
        assert_eq!(offers(""), (of(0, 0, 0), machine));
        assert_eq!(offers("--cores 2 --memory 1G --disk 0"), (of(0, 0, 0), of(2, 1_024, 0)));
        assert_eq!(offers("--slots 8"), (of(8, 0, 0), of(0, 8_000, 50_000)));
        assert_eq!(offers("--slots 8 --cores 1 --memory 1G"), (of(1, 1_024, 0), of(0, 0, 50_000)));
    }

    #[test]
    fn a_nonzero_exit_code_is_a_failure() {
        let outcome = outcome(&ended(Cause::Exited, 3));
        let result = outcome.result();
        assert_eq!(result.outcome(), Outcome::Failed);
        assert_eq!((result.exit_code, result.cpu_ms, result.memory_peak_kib), (3, 1_500, 2_048));
        let error = &result.errors[0];
        assert_eq!((error.source.as_str(), error.code, error.text.as_str()), ("exe", 3, "exit code 3: no table"));
        assert_eq!(result.output, "printed\nno table\n\n");
    }

    #[tokio::test]
    async fn a_job_that_the_workers_own_signal_ended_is_given_back() {
        let (stopping, stopped) = watch::channel(false);
        let job = ended(Cause::Exited, 143);
        assert!(!ended_with_worker(&job, stopped.clone()).await);
        stopping.send_replace(true);
        assert!(ended_with_worker(&job, stopped.clone()).await);
        assert!(!ended_with_worker(&ended(Cause::Exited, 1), stopped.clone()).await);
        assert!(!ended_with_worker(&ended(Cause::WallTime, 143), stopped).await);
    }

    #[test]
    fn the_cause_of_the_end_decides_the_outcome() {
        let of = |cause, code| outcome(&ended(cause, code)).outcome();
        assert_eq!(of(Cause::Exited, 0), Outcome::Finished);
        assert_eq!(of(Cause::Stopped(Stop::SoftKilled), 0), Outcome::Finished);
        assert_eq!(of(Cause::Stopped(Stop::SoftKilled), 143), Outcome::Cancelled);
        assert_eq!(of(Cause::Stopped(Stop::Killed), 0), Outcome::Cancelled);
        assert_eq!(of(Cause::WallTime, 0), Outcome::Failed);
        let late = outcome(&ended(Cause::WallTime, 143));
        assert_eq!(late.result().errors[0].code, ERROR_WALL_TIME);
        assert_eq!(late.result().errors[1].text, "killed by SIGTERM");
        assert_eq!(
            summary(&Ended { cpu: Duration::ZERO, memory_peak_kib: 0, ..ended(Cause::Exited, 0) }),
            "exit code 0, 0s CPU"
        );
    }
}
