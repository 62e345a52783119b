//! The options of a new task.

mod convert;
mod here;

pub use here::here_by_default;

use crate::array::Array;
#[cfg(doc)]
use moso_data::FileTask;
use moso_data::Parameters;
use moso_proto::v1::RetryRule;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// Everything that `moso submit` and the Python package can specify for a task. Zero and empty values select the
/// default.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TaskOptions {
    /// A queue, or patterns such as `CERN*,BNL`.
    pub queue: String,
    /// Default: the name of the program or script.
    pub name: Option<String>,
    /// See [`FileTask::key`].
    pub key: Option<String>,
    /// Default: the caller.
    pub owner: String,
    /// The group for which the task is submitted.
    pub group: String,
    /// Default: the cluster's rules choose it.
    pub share: String,
    /// May be used by the rules for shares.
    pub campaign: String,
    /// May be used by the rules for shares.
    pub processing_type: String,
    /// PanDA's `prodSourceLabel`.
    pub label: String,
    /// Default: 1000.
    pub priority: Option<i32>,
    /// Webhooks and email addresses.
    pub notify: Vec<String>,

    /// The program and its arguments.
    pub argv: Vec<String>,
    /// The command's environment variables.
    pub env: BTreeMap<String, String>,
    /// The command's working directory, as an absolute path.
    pub cwd: Option<String>,
    /// See [`FileTask::here`]. Default: [`here_by_default`]. Without either, a command that seems to need it gets a
    /// warning.
    pub here: Option<bool>,
    /// See [`FileTask::copy_script`].
    pub copy_script: bool,
    /// See [`FileTask::pass_limits`].
    pub pass_limits: bool,
    /// A body type and a body, instead of a command.
    #[serde(skip)]
    pub body: Option<(String, Vec<u8>)>,
    /// See [`FileTask::image`].
    pub image: Option<String>,

    /// Cores per job.
    pub cores: u32,
    /// Memory per job.
    pub memory_mib: u32,
    /// Scratch space per job.
    pub disk_mib: u32,
    /// Maximum run time of each job.
    pub wall_time_s: u32,
    /// GPUs per job.
    pub gpus: u32,
    /// Custom resources per job.
    #[serde(skip)]
    pub resources: Vec<(String, u32)>,
    /// PanDA's resource type.
    pub resource_type: String,
    /// Tags that the worker must offer.
    pub tags: Vec<String>,
    /// Named limits that each running job counts towards.
    pub uses: Vec<String>,
    /// The version of Python that the worker must have.
    pub python: Option<String>,

    /// Maximum number of jobs that run at once. 0 means no limit.
    pub max_running: Option<u32>,
    /// Earliest start, as Unix time.
    pub not_before_ms: u64,
    /// Jobs that are not running by this Unix time are closed.
    pub expires_at_ms: Option<u64>,
    /// Tasks that must succeed first.
    pub after: Vec<u64>,
    /// Tasks that must end first, whether or not they succeed.
    pub after_any: Vec<u64>,
    /// Number of jobs that run before the others.
    pub scouts: u32,

    /// Attempts per job, including the first.
    pub max_attempts: u32,
    /// Delay before the first retry. Default: one second.
    pub retry_wait: Option<Duration>,
    /// What to do when an attempt fails; see [`policy::rule`](crate::policy::rule).
    #[serde(skip)]
    pub retry_on: Vec<RetryRule>,
    /// Keep jobs running while their worker is cut off from the cluster.
    pub allow_overlap: bool,
    /// Close the remaining jobs once more than this many have failed.
    pub max_failed: u32,
    /// Pause the task at this rate of failures.
    pub pause_permille: u32,
    /// Minimum number of ended jobs before the task can be paused.
    pub pause_after: u32,
    /// Close the remaining jobs once this part has finished.
    pub goal_permille: u32,

    /// The jobs of a task without input files.
    #[serde(skip)]
    pub array: Option<Array>,
    /// See [`FileTask::parameters`].
    #[serde(skip)]
    pub parameters: Option<Parameters>,
    /// See [`FileTask::input`].
    pub input: Vec<String>,
    /// See [`FileTask::follow`].
    pub follows: Option<u64>,
    /// See [`FileTask::watch`].
    pub watch_every_s: Option<u32>,
    /// Maximum number of input files per job.
    pub files_per_job: Option<u32>,
    /// Maximum size of a job's input.
    pub bytes_per_job: Option<u64>,
    /// Maximum number of events per job.
    pub events_per_job: Option<u64>,
    /// Number of events in each input file.
    pub events_per_file: Option<u64>,
    /// Total number of events, for a task without input files.
    pub events: Option<u64>,
    /// See [`FileTask::seed`].
    pub seed: Option<u64>,

    /// See [`FileTask::send`].
    pub send: Vec<PathBuf>,
    /// The program and arguments of the build step.
    pub build: Option<Vec<String>>,
    /// See [`FileTask::output`].
    pub output: Option<String>,
    /// Labels and locations of further outputs.
    pub extra_outputs: Vec<(String, String)>,
    /// See [`FileTask::stdout`].
    pub stdout: Option<String>,
    /// See [`FileTask::stderr`].
    pub stderr: Option<String>,
    /// See [`FileTask::overwrite`].
    pub overwrite: bool,
    /// The program and arguments of the merge step, and the location that it writes.
    pub merge: Option<(Vec<String>, String)>,
    /// Number of jobs whose outputs go into each merged file. Default: all.
    pub merge_every: u32,
}
