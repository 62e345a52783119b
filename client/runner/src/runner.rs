//! A worker that runs commands: what it offers, how it starts and how it stops.

use crate::cache::TaskCache;
use crate::job::{self, Event, Host, Listener};
use crate::process::guard::Guard;
use moso_client::v1::{LeaseRequest, Resources};
use moso_client::{Client, StagedCommand, Worker, WorkerHandle, WorkerReport, this_machine};
use moso_data::locality::folder_of_tag;
use moso_proto::object::{Queue, kind::QUEUE};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use tokio::sync::watch;

/// Why a runner could not start or go on.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The runner's settings are wrong.
    #[error("{0}")]
    Invalid(String),
    /// This machine lacks something that the runner needs.
    #[error("{what}: {error}")]
    #[non_exhaustive]
    Io {
        /// What failed.
        what: &'static str,
        /// The system's reason.
        error: io::Error,
    },
    /// The cluster refuses the runner, or cannot be reached.
    #[error(transparent)]
    Cluster(#[from] moso_client::Error),
}

fn failed<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> Error {
    move |error| Error::Io { what, error: error.into() }
}

/// Keeps jobs, which run as the same user, from reading this process's environment and memory in `/proc`. Call it if
/// the process holds credentials. The process then leaves no core dump either.
///
/// # Errors
/// If the kernel refuses.
pub fn hide_environment() -> Result<(), Error> {
    nix::sys::prctl::set_dumpable(false).map_err(failed("cannot hide the worker's environment from jobs"))
}

/// Stops a [`Runner`].
#[derive(Clone, Debug)]
pub struct RunnerHandle {
    worker: WorkerHandle,
    stopping: watch::Sender<bool>,
}

impl RunnerHandle {
    /// Takes no more jobs. [`Runner::run`] returns once the running ones have ended.
    pub fn drain(&self) {
        self.stopping.send_replace(true);
        self.worker.drain();
    }

    /// Also kills the running jobs, and returns them to their queues.
    pub fn abort(&self) {
        self.stopping.send_replace(true);
        self.worker.abort();
    }
}

/// The resources that the caller has set. `None`: those of the machine.
#[derive(Clone, Copy, Debug, Default)]
struct Limits {
    slots: Option<u32>,
    cores: Option<u32>,
    memory_mib: Option<u32>,
    disk_mib: Option<u32>,
}

/// Leases commands and runs them as processes. See the [crate's example](crate).
#[must_use = "nothing happens until the runner is run"]
pub struct Runner {
    client: Client,
    worker: Worker,
    stopping: watch::Sender<bool>,
    queues: Vec<String>,
    limits: Limits,
    offer: LeaseRequest,
    name: Option<String>,
    folder: PathBuf,
    guard: Option<Command>,
    listener: Listener,
}

impl Runner {
    /// A runner for all of this machine. It needs at least one [`queue`](Self::queue).
    pub fn new(client: &Client) -> Self {
        Runner {
            client: client.clone(),
            worker: Worker::new(client).prefetch_cautiously(),
            stopping: watch::Sender::new(false),
            queues: Vec::new(),
            limits: Limits::default(),
            offer: LeaseRequest::default(),
            name: None,
            folder: ".".into(),
            guard: None,
            listener: Box::new(|_| {}),
        }
    }

    /// Adds a queue to take jobs from, in order of preference.
    pub fn queue(mut self, queue: impl Into<String>) -> Self {
        self.queues.push(queue.into());
        self
    }

    /// Runs this many jobs at once, whatever cores they ask for. Default: as many as the cores allow.
    pub fn slots(mut self, slots: u32) -> Self {
        self.limits.slots = Some(slots.max(1));
        self
    }

    /// Cores for all jobs together, or for each job if [`slots`](Self::slots) is set. 0: not counted. Default: those of
    /// this machine.
    pub fn cores(mut self, cores: u32) -> Self {
        self.limits.cores = Some(cores);
        self
    }

    /// Memory, as for [`cores`](Self::cores). Default: that of this machine, for all jobs together.
    pub fn memory_mib(mut self, mib: u32) -> Self {
        self.limits.memory_mib = Some(mib);
        self
    }

    /// Scratch space, as for [`cores`](Self::cores). Default: what is free in the [`folder`](Self::folder), for all
    /// jobs together.
    pub fn disk_mib(mut self, mib: u32) -> Self {
        self.limits.disk_mib = Some(mib);
        self
    }

    /// See [`Worker::prefetch`]. Default: [`Worker::prefetch_cautiously`].
    pub fn prefetch(mut self, jobs: usize) -> Self {
        self.worker = self.worker.prefetch(jobs);
        self
    }

    /// Takes only jobs with this label.
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.offer.label = label.into();
        self
    }

    /// Offers a tag. The queues' tags for folders that this machine has are offered anyway.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.offer.tags.push(tag.into());
        self
    }

    /// The machine's name, for people. Default: the host name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Where the runner creates its scratch folder for jobs with files. Default: the working directory.
    pub fn folder(mut self, folder: impl Into<PathBuf>) -> Self {
        self.folder = folder.into();
        self
    }

    /// The program that ends the jobs if this process is killed: see [`Guard::start_program`]. Default:
    /// [`Guard::start`].
    pub fn guard_program(mut self, program: Command) -> Self {
        self.guard = Some(program);
        self
    }

    /// Calls a function for each job that ends. It must not block.
    pub fn on_event(mut self, listener: impl Fn(Event<'_>) + Send + Sync + 'static) -> Self {
        self.listener = Box::new(listener);
        self
    }

    /// Returns a handle that stops the runner.
    pub fn handle(&self) -> RunnerHandle {
        RunnerHandle { worker: self.worker.handle(), stopping: self.stopping.clone() }
    }

    /// Runs jobs until it is stopped by its [`handle`](Self::handle). Dropping the future kills the jobs.
    ///
    /// # Errors
    /// See [`Error`], and [`Worker::run`].
    pub async fn run(mut self) -> Result<WorkerReport, Error> {
        if self.queues.iter().any(String::is_empty) {
            return Err(Error::Invalid("the name of a queue must not be empty".into()));
        }
        let folder = std::path::absolute(&self.folder).map_err(failed("cannot find the working directory"))?;
        let (each, all) = self.limits.offers(Resources { disk_mib: free_mib(&folder)?, ..this_machine() });
        let mut stopping = self.stopping.subscribe();
        let queues = tokio::select! {
            queues = read_queues(&self.client, &self.queues) => queues?,
            _ = stopping.wait_for(|stopping| *stopping) => return Ok(WorkerReport::default()),
        };
        let seen =
            queues.values().flat_map(|queue| &queue.tags).filter(|tag| folder_of_tag(tag).is_some_and(Path::is_dir));
        self.offer.tags.extend(seen.cloned());
        let body_types = [moso_client::Command::BODY_TYPE, StagedCommand::BODY_TYPE, StagedCommand::STEP_BODY_TYPE];
        self.offer.body_types = body_types.map(str::to_owned).into();
        let offer =
            LeaseRequest { cores: each.cores, memory_mib: each.memory_mib, disk_mib: each.disk_mib, ..self.offer };
        let name = format!("{}:{}", self.name.unwrap_or_else(host_name), std::process::id());
        let mut worker = self.queues.into_iter().fold(self.worker, Worker::queue).name(name).machine(all).offer(offer);
        if let Some(slots) = self.limits.slots {
            worker = worker.slots(slots as usize);
        }
        if self.limits.disk_mib.is_none() {
            let folder = folder.clone();
            worker = worker.free_disk(move || free_mib(&folder).ok());
        }
        let guard = self.guard.map_or_else(Guard::start, Guard::start_program);
        let guard = guard.map_err(failed("cannot start the process that ends jobs if this worker is killed"))?;
        let cache = TaskCache::new(&self.client, folder, guard);
        let host = Arc::new(Host { cache, queues, stopping, listener: self.listener });
        Ok(worker.run(move |job| Box::pin(job::run(job, host.clone()))).await?)
    }
}

impl Limits {
    /// What each job may use, and what all may use together. 0: not limited.
    fn offers(self, found: Resources) -> (Resources, Resources) {
        let Limits { slots, cores, memory_mib, disk_mib } = self;
        let Some(slots) = slots else {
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

/// The settings of those queues that exist. Waits for a cluster that does not answer.
async fn read_queues(client: &Client, names: &[String]) -> Result<BTreeMap<String, Queue>, Error> {
    let mut queues = BTreeMap::new();
    for name in names {
        let found = loop {
            match client.find_object::<Queue>(QUEUE, name).await {
                Err(error) if error.is_retryable() => tokio::time::sleep(std::time::Duration::from_millis(200)).await,
                found => break found?,
            }
        };
        queues.extend(found.map(|(queue, _)| (name.clone(), queue)));
    }
    Ok(queues)
}

fn free_mib(folder: &Path) -> Result<u32, Error> {
    let space = nix::sys::statvfs::statvfs(folder).map_err(failed("cannot find out how much disk space is free"))?;
    let mib = space.blocks_available().saturating_mul(space.fragment_size()) >> 20;
    // 0 would mean "not limited".
    Ok(u32::try_from(mib).unwrap_or(u32::MAX).max(1))
}

fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    if name.is_empty() { "worker".into() } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_counted_instead_of_cores() {
        let of = |cores, memory_mib, disk_mib| Resources { cores, memory_mib, disk_mib };
        let machine = of(4, 8_000, 50_000);
        let offers = |slots, cores, memory_mib, disk_mib| Limits { slots, cores, memory_mib, disk_mib }.offers(machine);
        assert_eq!(offers(None, None, None, None), (of(0, 0, 0), machine));
        assert_eq!(offers(None, Some(2), Some(1_024), Some(0)), (of(0, 0, 0), of(2, 1_024, 0)));
        assert_eq!(offers(Some(8), None, None, None), (of(8, 0, 0), of(0, 8_000, 50_000)));
        assert_eq!(offers(Some(8), Some(1), Some(1_024), None), (of(1, 1_024, 0), of(0, 0, 50_000)));
    }
}
