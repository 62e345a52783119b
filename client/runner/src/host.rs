//! What the jobs of a runner share, and what they tell its program.

use crate::cache::TaskCache;
use crate::container::Runtime;
use crate::images::Images;
use crate::machine::gpus::Gpus;
use crate::machine::scratch::Scratches;
use crate::process::Ended;
use crate::process::memory::Memory;
use crate::python::Python;
use crate::python::idle::Idle;
use crate::sandbox::{Sandbox, Sandboxes, View};
use moso_client::calls::CallReader;
use moso_client::{Job, Leaving};
use moso_proto::object::Queue;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;

/// What a [`Runner`](crate::Runner) tells its program.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// A job's process has ended.
    #[non_exhaustive]
    Ended {
        /// The job.
        job: &'a Job,
        /// How it ended, and what it used.
        ended: &'a Ended,
    },
    /// A call has failed, a job has failed before its process started, or its output could not be published.
    #[non_exhaustive]
    Failed {
        /// The job.
        job: &'a Job,
        /// Why it failed.
        reason: &'a str,
    },
    /// This machine could not start a job, which goes back to its queue without losing an attempt.
    #[non_exhaustive]
    NotStarted {
        /// The job.
        job: &'a Job,
        /// What the machine lacks.
        reason: &'a str,
    },
    /// The runner ends by itself.
    Leaving(Leaving),
}

/// How far a runner is with its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stopping {
    No,
    /// It was told to stop.
    Yes,
    /// It is about to be killed, and its jobs may have got SIGTERM already.
    Evicted,
}

pub(crate) type Listener = Arc<dyn Fn(Event<'_>) + Send + Sync>;

/// What the jobs of a runner share.
pub(crate) struct Host {
    pub cache: TaskCache,
    pub queues: BTreeMap<String, Queue>,
    pub stopping: watch::Receiver<Stopping>,
    /// A batch system may signal the jobs together with the runner.
    pub is_in_allocation: bool,
    pub gpus: Gpus,
    pub memory: Memory,
    pub runtime: Option<Runtime>,
    pub images: Images,
    /// This is set if jobs are isolated.
    pub sandboxes: Option<Sandboxes>,
    /// For jobs that have asked for disk space, and for the others.
    pub scratches: [Scratches; 2],
    pub listener: Listener,
    pub pythons: Vec<Python>,
    pub calls: CallReader,
    pub interpreters: Idle,
}

impl Host {
    /// What a job can access apart from its own directories, if jobs are isolated.
    pub fn view_of(&self, job: &Job) -> Option<View> {
        self.sandboxes.as_ref().map(|sandboxes| sandboxes.view_of(&job.owner))
    }

    /// Creates a sandbox in a scratch directory, if jobs are isolated.
    pub fn sandbox(&self, view: Option<View>, scratch: &Path) -> io::Result<Option<Sandbox<'_>>> {
        self.sandboxes.as_ref().map(|sandboxes| sandboxes.create(view.unwrap_or_default(), scratch)).transpose()
    }

    pub fn scratches_of(&self, job: &Job) -> &Scratches {
        &self.scratches[usize::from(job.needs.disk_mib == 0)]
    }

    /// Fails with the reason if the disk or the memory is too full to start a job.
    pub fn check_space(&self, job: &Job) -> Result<(), String> {
        self.scratches_of(job).check_space().and_then(|()| self.memory.check_space())
    }
}
