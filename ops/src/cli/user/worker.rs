//! `moso worker`: runs a queue's commands as processes.

use crate::cli::input;
use crate::cli::output::Output;
use crate::format::text;
use anyhow::Result;
use clap::Args;
use moso_client::Client;
use moso_runner::{Cause, Ended, Event, Runner, RunnerHandle};
use serde_json::json;
use std::io::Write as _;
use std::process::Command;
use tokio::signal::unix::{SignalKind, signal};

/// The hidden command that ends a worker's jobs if the worker is killed.
pub const GUARD: &str = "guard-jobs";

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
    /// Take only jobs with this label: user, managed, test, unified or another.
    #[arg(long, default_value = "", hide_default_value = true)]
    label: String,
    /// Tag that this machine offers; may be repeated.
    #[arg(long = "tag")]
    tags: Vec<String>,
}

impl WorkerArgs {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let runner = self.runner(client);
        let signals = tokio::spawn(end_on_signals(runner.handle())?);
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
        let mut runner = Runner::new(client).label(self.label).guard_program(guard).on_event(print);
        runner = self.queues.into_iter().fold(runner, Runner::queue);
        runner = self.tags.into_iter().fold(runner, Runner::tag);
        runner = self.node_name.into_iter().fold(runner, Runner::name);
        runner = self.slots.into_iter().fold(runner, Runner::slots);
        runner = self.cores.into_iter().fold(runner, Runner::cores);
        runner = self.memory.into_iter().fold(runner, Runner::memory_mib);
        runner = self.disk.into_iter().fold(runner, Runner::disk_mib);
        self.prefetch.into_iter().fold(runner, |runner, jobs| runner.prefetch(jobs as usize))
    }
}

/// The first SIGTERM or Ctrl-C lets running jobs end; the second kills them and returns them to the queue. A closed
/// terminal counts only as the first.
fn end_on_signals(handle: RunnerHandle) -> Result<impl Future<Output = ()> + Send> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        let mut is_draining = false;
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
                _ = hangup.recv() => {
                    // The client compares the files with what it has read before it uses them.
                    say("moso: SIGHUP: jobs continue; changed token and certificate files are read again\n");
                    continue;
                }
            }
            if moso_node::hangup::was_terminal_closed() && is_draining {
                continue;
            }
            if std::mem::replace(&mut is_draining, true) {
                handle.abort();
            } else {
                say("moso: waiting for running jobs, taking no more; Ctrl-C again kills them\n");
                handle.drain();
            }
        }
    })
}

fn print(event: Event<'_>) {
    let (job, text) = match event {
        Event::Ended { job, ended, .. } => (job, summary(ended)),
        Event::Failed { job, reason, .. } => (job, reason.to_owned()),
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
