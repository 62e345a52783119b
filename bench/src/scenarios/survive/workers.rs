//! The workers of a run: the client crate's in child processes, or `moso worker` programs.

use super::host::{self, Host, Request};
use crate::args::Survive;
use crate::harness::cluster::access::Access;
use crate::harness::cluster::namespace::LABEL;
use crate::harness::load::task;
use crate::harness::workers::fleet::Counts;
use anyhow::{Context, Result, bail};
use futures::future::try_join_all;
use moso_client::Command;
use moso_client::v1::TaskSpec;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;
use tempfile::TempDir;
use tokio::process::Child;

/// Each job notes its start, and then waits for a lock that the run holds.
const SCRIPT: &str = "echo $MOSO_JOB_ID $$ >> starts; exec flock --shared starts true";

pub enum Workers {
    Hosts(Vec<Host>),
    Programs { children: Vec<Child>, starts: File, directory: TempDir },
}

impl Workers {
    pub async fn start(args: &Survive, access: Access, queue: &str) -> Result<Workers> {
        if let Some(program) = &args.worker_program {
            anyhow::ensure!(doomed(args).is_empty(), "--faults starve cannot be used with --worker-program");
            return Workers::of_program(program, args, &access, queue);
        }
        let lasting = doomed(args).start;
        let ranges =
            (0..lasting).step_by(host::WORKERS_MAX as usize).map(|first| first..lasting.min(first + host::WORKERS_MAX));
        let ranges = ranges.chain([doomed(args)]).filter(|numbers| !numbers.is_empty());
        try_join_all(ranges.map(|numbers| start_host(args, access.clone(), queue, numbers))).await.map(Workers::Hosts)
    }

    /// Kills the workers that `starve` loses, and returns their number. Their jobs no longer count.
    pub fn kill_some(&mut self, args: &Survive) -> usize {
        if let Workers::Hosts(hosts) = self {
            hosts.pop();
        }
        doomed(args).len()
    }

    pub async fn replace_killed(&mut self, args: &Survive, access: Access, queue: &str) -> Result<()> {
        if let Workers::Hosts(hosts) = self {
            hosts.push(start_host(args, access, queue, doomed(args)).await?);
        }
        Ok(())
    }

    fn of_program(program: &Path, args: &Survive, access: &Access, queue: &str) -> Result<Workers> {
        let directory = tempfile::tempdir()?;
        let starts = File::create(directory.path().join("starts"))?;
        let start = |number| {
            let mut command = access.command(program);
            command.args(["worker", "--queue", queue, "--label", LABEL, "--slots", &args.slots.to_string()]);
            // The jobs share a lock file with this process, which is the cluster's only user.
            command.env("MOSO_NO_ISOLATE", "true");
            command.arg(format!("--node-name=machine-{number}")).stdout(Stdio::null()).stderr(Stdio::null());
            command.spawn().with_context(|| format!("cannot start {}", program.display()))
        };
        Ok(Workers::Programs { children: (0..args.workers).map(start).collect::<Result<_>>()?, starts, directory })
    }

    pub fn task(&self, queue: &str) -> TaskSpec {
        let Workers::Programs { directory, .. } = self else { return task(queue) };
        let command =
            Command { cwd: Some(directory.path().display().to_string()), ..Command::new(["sh", "-c", SCRIPT]) };
        TaskSpec { body_type: Command::BODY_TYPE.into(), body: command.encode(), ..task(queue) }
    }

    /// Makes jobs finish at once, or run indefinitely.
    pub async fn set_finish(&mut self, finish: bool) -> Result<()> {
        match self {
            Workers::Hosts(hosts) => {
                drop(try_join_all(hosts.iter_mut().map(|host| host.ask(Request::Finish(finish)))).await?)
            }
            Workers::Programs { starts, .. } if finish => starts.unlock()?,
            Workers::Programs { starts, .. } => starts.lock()?,
        }
        Ok(())
    }

    /// Lets the jobs of one child process finish, and returns their number. `None`: there is no such process.
    pub async fn finish_host(&mut self, number: usize) -> Result<Option<u64>> {
        let Workers::Hosts(hosts) = self else { return Ok(None) };
        let Some(host) = hosts.get_mut(number) else { return Ok(None) };
        let running = host.ask(Request::Count { confirmed_within: None }).await?.running;
        host.ask(Request::Finish(true)).await.map(|_| Some(running))
    }

    pub async fn counts(&mut self, confirmed_since: Option<Instant>) -> Result<Counts> {
        match self {
            Workers::Hosts(hosts) => {
                let request = Request::Count { confirmed_within: confirmed_since.map(|since| since.elapsed()) };
                let all = try_join_all(hosts.iter_mut().map(|host| host.ask(request.clone()))).await?;
                let sum = |field: fn(&Counts) -> u64| all.iter().map(field).sum();
                let (started, running) = (sum(|one| one.started), sum(|one| one.running));
                Ok(Counts {
                    started,
                    running,
                    confirmed: sum(|one| one.confirmed),
                    interrupted: sum(|one| one.interrupted),
                })
            }
            Workers::Programs { children, directory, .. } => {
                if let Some(status) = children.iter_mut().find_map(|child| child.try_wait().ok()?) {
                    bail!("a worker exited early: {status}");
                }
                Ok(count_processes(&fs::read_to_string(directory.path().join("starts"))?))
            }
        }
    }
}

/// The numbers of the workers that will be killed. They share the last process.
fn doomed(args: &Survive) -> Range<u32> {
    let count = if args.faults.contains(&crate::args::Disruption::Starve) { args.workers.div_ceil(100) } else { 0 };
    args.workers - count..args.workers
}

async fn start_host(args: &Survive, access: Access, queue: &str, numbers: Range<u32>) -> Result<Host> {
    let mut host = Host::spawn()?;
    host.ask(Request::Start { access, queue: queue.into(), numbers, slots: args.slots }).await.map(|_| host)
}

/// A job that was stopped shows up when it starts again. One that is not suspended counts as confirmed.
fn count_processes(starts: &str) -> Counts {
    let (mut counts, mut by_job) = (Counts::default(), BTreeMap::<&str, Vec<&str>>::new());
    for (job, pid) in starts.lines().filter_map(|line| line.split_once(' ')) {
        by_job.entry(job).or_default().push(pid);
    }
    for pids in by_job.values() {
        let status = pids.last().and_then(|pid| fs::read_to_string(format!("/proc/{pid}/status")).ok());
        counts.started += pids.len() as u64;
        counts.interrupted += u64::from(pids.len() > 1);
        counts.running += u64::from(status.is_some());
        counts.confirmed += u64::from(status.is_some_and(|status| !status.contains("T (stopped)")));
    }
    counts
}
