//! A worker that runs commands: what it offers, how it starts and how it stops.

use crate::cache::TaskCache;
use crate::container::Runtime;
use crate::host::{Event, Host, Listener, Stopping};
use crate::images::Images;
use crate::isolation::{self, Isolation, Policy};
use crate::job;
use crate::machine::allocation::Allocation;
use crate::machine::gpus::{self, Gpus};
use crate::machine::leftovers;
use crate::machine::limits::Limits;
use crate::machine::scratch::{self, Scratches};
use crate::process::cgroup::Cgroups;
use crate::process::guard::Guard;
use crate::process::memory::Memory;
use crate::process::open_files;
use crate::python::Python;
use crate::python::idle::Idle;
use moso_client::calls::CallReader;
use moso_client::v1::{self, LeaseRequest, Resources};
use moso_client::{Client, Worker, WorkerHandle, WorkerReport, control_group_limits, this_machine};
use moso_data::Location;
use moso_proto::Requirement;
use moso_proto::counts::GPU;
use moso_proto::object::{Queue, kind::QUEUE};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How long before the end of its time a runner stops its jobs: they get ten seconds, and then it reports them.
pub const END_MARGIN: Duration = Duration::from_secs(20);
/// How long a job may take to stop. That includes storing its log and deleting its files.
const STOP_TIMEOUT: Duration = Duration::from_secs(600);
/// The types of body that a runner can run.
pub const BODY_TYPES: &[&str] = moso_proto::body_type::PROCESSES;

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
    stopping: watch::Sender<Stopping>,
}

impl RunnerHandle {
    /// Takes no more jobs. [`Runner::run`] returns once the running ones have ended.
    pub fn drain(&self) {
        self.stopping.send_modify(|now| *now = Stopping::Yes.max(*now));
        self.worker.drain();
    }

    /// Also kills the running jobs, and returns them to their queues.
    pub fn abort(&self) {
        self.stopping.send_modify(|now| *now = Stopping::Yes.max(*now));
        self.worker.abort();
    }

    /// Like [`abort`](Self::abort), when a batch system is about to kill this process. Jobs get two seconds instead of
    /// ten, and those that the same signal has ended are returned too, whatever their exit code.
    pub fn evict(&self) {
        self.stopping.send_replace(Stopping::Evicted);
        self.worker.evict();
    }
}

/// Leases commands and runs them as processes. See the [crate's example](crate).
///
/// A job outside a sandbox can read the runner's credentials. With a user's or an operator's own credentials, or a token
/// that is bound to one owner, the runner therefore takes only that user's jobs. With a site's credentials, which have
/// only the worker role, it [isolates](Self::isolate) its jobs, and fails if it cannot. A cluster without authentication
/// has neither rule.
#[must_use = "nothing happens until the runner is run"]
pub struct Runner {
    client: Client,
    worker: Worker,
    stopping: watch::Sender<Stopping>,
    queues: Vec<String>,
    limits: Limits,
    offer: LeaseRequest,
    name: Option<String>,
    folder: Option<PathBuf>,
    allocation: Option<Allocation>,
    ends_at: Option<Instant>,
    cut_off_timeout: Option<Duration>,
    guard: Option<Command>,
    policy: Policy,
    pythons: Vec<String>,
    listener: Listener,
}

impl Runner {
    /// A runner for all of this machine. It needs at least one [`queue`](Self::queue).
    pub fn new(client: &Client) -> Self {
        Runner {
            client: client.clone(),
            // A job's wall time counts only while its process runs, and a job that must stop ends its processes itself.
            worker: Worker::new(client)
                .prefetch_cautiously()
                .leave_timeouts_to_handler()
                .cancel_grace(Duration::MAX)
                .stop_timeout(STOP_TIMEOUT),
            stopping: watch::Sender::new(Stopping::No),
            queues: Vec::new(),
            limits: Limits::default(),
            offer: LeaseRequest::default(),
            name: None,
            folder: None,
            allocation: None,
            ends_at: None,
            cut_off_timeout: None,
            guard: None,
            policy: Policy::ByCredentials,
            pythons: Vec::new(),
            listener: Arc::new(|_| {}),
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

    /// GPUs for all jobs together, of which each job sees only its own. 0: not counted, and each job sees all. Default:
    /// those of this machine.
    pub fn gpus(mut self, gpus: u32) -> Self {
        self.limits.gpus = Some(gpus);
        self
    }

    /// See [`Worker::count`]. For GPUs, use [`gpus`](Self::gpus).
    pub fn count(mut self, name: &str, count: u32) -> Self {
        if name == GPU {
            return self.gpus(count);
        }
        self.worker = self.worker.count(name, count);
        self
    }

    /// Offers no more than this allocation has, and ends before it does.
    pub fn allocation(mut self, allocation: Allocation) -> Self {
        self.allocation = Some(allocation);
        self
    }

    /// Has ended by this time. It takes only jobs that are expected to end [earlier](END_MARGIN), and then gives back
    /// those that still run.
    pub fn ends_at(mut self, time: Instant) -> Self {
        self.ends_at = Some(time);
        self
    }

    /// See [`Worker::idle_timeout`].
    pub fn idle_timeout(mut self, time: Duration) -> Self {
        self.worker = self.worker.idle_timeout(time);
        self
    }

    /// See [`Worker::cut_off_timeout`].
    pub fn cut_off_timeout(mut self, time: Duration) -> Self {
        (self.worker, self.cut_off_timeout) = (self.worker.cut_off_timeout(time), Some(time));
        self
    }

    /// See [`Worker::patient_cut_off_timeout`].
    pub fn patient_cut_off_timeout(mut self, time: Duration) -> Self {
        (self.worker, self.cut_off_timeout) = (self.worker.patient_cut_off_timeout(time), Some(time));
        self
    }

    /// Suspends jobs for up to this long while the cluster does not confirm their leases, instead of killing them. Jobs
    /// that may run only once or allow overlap go on, but publish nothing. Default: one hour. See [`Worker::outage_grace`].
    pub fn outage_grace(mut self, time: Duration) -> Self {
        self.worker = self.worker.outage_grace(time);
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

    /// Takes only this user's jobs. The credentials must be that user's, unless you also call
    /// [`isolate`](Self::isolate) or [`no_isolate`](Self::no_isolate).
    pub fn owner(mut self, user: impl Into<String>) -> Self {
        self.offer.owner = user.into();
        self
    }

    /// Runs each job in a sandbox, and takes the jobs of all users whom the credentials may serve. [`run`](Self::run) then
    /// fails if this machine cannot create a sandbox.
    pub fn isolate(mut self, isolation: Isolation) -> Self {
        self.policy = Policy::Isolate(isolation);
        self
    }

    /// Runs the jobs of all users whom the credentials may serve, without a sandbox. Each job can then read the runner's
    /// credentials and the other jobs' files and variables, so this is for users who trust each other. It replaces an
    /// earlier [`isolate`](Self::isolate).
    pub fn no_isolate(mut self) -> Self {
        self.policy = Policy::Trust;
        self
    }

    /// Offers a tag. The queues' tags for folders that this machine has are offered anyway.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.offer.tags.push(tag.into());
        self
    }

    /// Adds a Python program for the calls of functions that were made with its version. Default: see [`Python::find`].
    pub fn python(mut self, program: impl Into<String>) -> Self {
        self.pythons.push(program.into());
        self
    }

    /// The machine's name, for people. Default: the host name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Where jobs get their folders. Default: the allocation's folder for temporary files. Without one, jobs with files
    /// or with a need for disk space use the working directory, and the others the system's temporary folder.
    pub fn folder(mut self, folder: impl Into<PathBuf>) -> Self {
        self.folder = Some(folder.into());
        self
    }

    /// The program that ends the jobs if this process is killed: see [`Guard::start_program`]. Default:
    /// [`Guard::start`].
    pub fn guard_program(mut self, program: Command) -> Self {
        self.guard = Some(program);
        self
    }

    /// Calls a function for each job that ends, and when the runner leaves. It must not block.
    pub fn on_event(mut self, listener: impl Fn(Event<'_>) + Send + Sync + 'static) -> Self {
        self.listener = Arc::new(listener);
        self
    }

    /// Returns a handle that stops the runner.
    pub fn handle(&self) -> RunnerHandle {
        RunnerHandle { worker: self.worker.handle(), stopping: self.stopping.clone() }
    }

    /// Runs jobs until it is stopped by its [`handle`](Self::handle). Dropping the future kills the jobs. Raises the
    /// process's soft limit on open files if the jobs may need that.
    ///
    /// # Errors
    /// See [`Error`], and [`Worker::run`].
    pub async fn run(mut self) -> Result<WorkerReport, Error> {
        if self.queues.iter().any(String::is_empty) {
            return Err(Error::Invalid("the name of a queue must not be empty".into()));
        }
        if let Some(folder) = self.folder.clone() {
            Scratches::new(folder).check().map_err(failed("cannot create scratch directories"))?;
        }
        let enforced = control_group_limits();
        let allowed = enforced.least(self.allocation.as_ref().map(|found| found.resources).unwrap_or_default());
        let safe = |directory| if allowed.memory_mib > 0 { scratch::on_disk(directory) } else { directory };
        let chosen = self.folder.take().or_else(|| self.allocation.as_ref()?.scratch.clone().map(safe));
        // A sandbox lacks the directories through which `..` would lead.
        let folder = chosen.as_deref().unwrap_or(Path::new("."));
        let climbs = folder.components().any(|part| part == std::path::Component::ParentDir);
        let folder = if climbs { folder.canonicalize() } else { std::path::absolute(folder) };
        let folder = folder.map_err(failed("cannot find the working directory"))?;
        let disk_mib = free_mib(&folder)?;
        let mut stopping = self.stopping.subscribe();
        let (client, names, patience) = (&self.client, &self.queues, self.cut_off_timeout);
        // Only a cluster without authentication accepts plain text.
        let asks = matches!(self.policy, Policy::ByCredentials) && client.options().tls.is_some();
        let owner = &self.offer.owner;
        let start = async {
            let queues = read_queues(client, names, patience).await?;
            let ask = || client.served_owner(names.clone(), owner);
            Ok::<_, Error>((queues, if asks { Some(when_up(patience, ask).await?) } else { None }))
        };
        let (queues, served) = tokio::select! {
            started = Box::pin(start) => started?,
            _ = stopping.wait_for(|stopping| *stopping > Stopping::No) => return Ok(WorkerReport::default()),
        };
        let needs_sandbox = served.as_ref().is_some_and(|served| served.needs_sandbox);
        if let Some(served) = served.filter(|_| !needs_sandbox) {
            // The cluster checks this in every request, because the credentials may be replaced while the runner runs.
            (self.offer.owner, self.offer.exposes_credentials) = (served.owner, true);
        }
        let isolation = match &self.policy {
            Policy::Isolate(settings) => Some(settings.clone()),
            _ => needs_sandbox.then(Isolation::new),
        };
        let temporary = chosen.map_or_else(|| safe(std::env::temp_dir()), |_| folder.clone());
        let mut pythons = Python::find(&self.pythons).await.map_err(Error::Invalid)?;
        let (mut runtime, mut sandboxes) = (Runtime::find_supported().await, None);
        if let Some(settings) = isolation.map(|settings| settings.hide_credentials_of(&self.client)) {
            let private = queues.values().filter_map(log_directory).chain([folder.clone()]).collect();
            let advise = |why| if needs_sandbox { format!("{why}. {}", isolation::ALTERNATIVES) } else { why };
            let prepared = settings.prepare(&temporary, private).await;
            let sandboxes = sandboxes.insert(prepared.map_err(advise).map_err(Error::Invalid)?);
            let shared = isolation::share_pythons(sandboxes, pythons, !self.pythons.is_empty(), &temporary).await;
            pythons = shared.map_err(Error::Invalid)?;
            if let Some(found) = &runtime
                && !Box::pin(isolation::can_use_runtime(sandboxes, found, &temporary)).await
            {
                runtime = None;
            }
        }
        self.offer.tags.extend(pythons.iter().map(Python::tag));
        let seen = queues.values().flat_map(|queue| queue.config().folders()).filter(|(_, folder)| folder.is_dir());
        let seen = seen.filter(|(_, folder)| sandboxes.as_ref().is_none_or(|sandboxes| sandboxes.reach(folder)));
        let is_in_allocation = self.allocation.is_some();
        self.offer
            .tags
            .extend(seen.map(|(tag, _)| tag.to_owned()).chain(runtime.as_ref().map(|_| Requirement::Containers.tag())));
        let found = match &self.allocation {
            Some(allocation) => allocation.gpus.clone(),
            None => gpus::find().await,
        };
        let gpus = self.limits.gpus(found, is_in_allocation);
        let worker = self.worker(&folder, self.limits.offers(Resources { disk_mib, ..this_machine() }, allowed), &gpus);
        let mut cgroups = Cgroups::prepare();
        let guard = self.guard.map_or_else(Guard::start, Guard::start_program);
        let guard = guard.map_err(failed(
            "cannot start the watchdog process, which cleans up jobs if this \
         worker is killed",
        ))?;
        if let Some(cgroups) = cgroups.as_mut().filter(|_| enforced.memory_mib > 0)
            && let Err(error) = cgroups.reserve_for_worker(u64::from(enforced.memory_mib) << 10, &guard)
        {
            tracing::warn!(
                "cannot reserve memory for the worker, so a job that fills a tmpfs may make the worker run out of memory: {error}"
            );
        }
        for parent in BTreeSet::from([folder.clone(), temporary.clone()]) {
            // Unlike a task, a thread does not hold up the end of the program.
            std::thread::spawn(move || leftovers::delete_in(&parent, leftovers::GUARD_TIME));
        }
        let host = Arc::new(Host {
            scratches: [folder.clone(), temporary].map(Scratches::new),
            cache: TaskCache::new(&self.client, folder, guard),
            gpus: Gpus::new(gpus),
            listener: self.listener,
            queues,
            stopping,
            is_in_allocation,
            memory: Memory::new(allowed.memory_mib, cgroups),
            runtime,
            images: Images::default(),
            sandboxes,
            pythons,
            calls: CallReader::new(&self.client),
            interpreters: Idle::new(allowed.least(this_machine()).least(self.limits.total_memory()), self.limits.slots),
        });
        let shared = host.clone();
        tokio::select! {
            report = worker.run(move |job| Box::pin(job::run(job, shared.clone()))) => Ok(report?),
            never = crate::shortage::keep_a_thread() => match never {},
            never = host.interpreters.tend() => match never {},
        }
    }

    /// The worker that leases the jobs, with what each of them may use and what all may.
    fn worker(&self, folder: &Path, (each, all): (Resources, Resources), gpus: &[String]) -> Worker {
        let (Resources { cores, memory_mib, disk_mib }, body_types) =
            (each, BODY_TYPES.iter().copied().map(str::to_owned).collect());
        let offer = LeaseRequest { cores, memory_mib, disk_mib, body_types, ..self.offer.clone() };
        let name = format!("{}:{}", self.name.clone().unwrap_or_else(host_name), std::process::id());
        let mut worker =
            self.queues.iter().fold(self.worker.clone(), Worker::queue).name(name).machine(all).offer(offer);
        worker = worker.slots(open_files::reserve_for(self.limits.slots.unwrap_or(all.cores)) as usize);
        if !gpus.is_empty() {
            worker = worker.count(GPU, gpus.len() as u32).combinable(GPU, gpus::whole_cards(gpus));
        }
        if self.limits.disk_mib.is_none() {
            let folder = folder.to_owned();
            worker = worker.free_disk(move || free_mib(&folder).ok());
        }
        if let Some(Allocation { system, id, name, .. }) = self.allocation.clone() {
            worker = worker.allocation(v1::Allocation { system: system.into(), id, name });
        }
        if let Some(end) = self.allocation.iter().filter_map(|found| found.ends_at).chain(self.ends_at).min() {
            worker = worker.ends_at(end.checked_sub(END_MARGIN).unwrap_or(end));
        }
        let listener = self.listener.clone();
        worker.on_leave(move |why| listener(Event::Leaving(why)))
    }
}

/// The settings of those queues that exist.
async fn read_queues(
    client: &Client,
    names: &[String],
    patience: Option<Duration>,
) -> Result<BTreeMap<String, Queue>, Error> {
    let mut queues = BTreeMap::new();
    for name in names {
        let found = when_up(patience, || client.find_object::<Queue>(QUEUE, name)).await?;
        queues.extend(found.map(|(queue, _)| (name.clone(), queue)));
    }
    Ok(queues)
}

/// Repeats a call while the cluster does not answer, up to `patience`.
async fn when_up<T, F>(patience: Option<Duration>, call: impl Fn() -> F) -> moso_client::Result<T>
where
    F: Future<Output = moso_client::Result<T>>,
{
    let started = Instant::now();
    loop {
        match call().await {
            Err(error) if error.is_retryable() && patience.is_none_or(|most| started.elapsed() < most) => {}
            result => return result,
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn log_directory(queue: &Queue) -> Option<PathBuf> {
    match queue.config().log_store()?.parse().ok()? {
        Location::Path(directory) => Some(directory),
        _ => None,
    }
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
