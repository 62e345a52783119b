//! The rules of a task that this crate has not accepted.
//!
//! Jobs are computed when they are needed, so other rules would change the inputs, seeds and output names of a task that
//! is half done. A task therefore keeps the rules under which it was accepted, also when it is retried or extended.

use super::TaskBody;
use crate::http::reply::Refusal;
use crate::job::params::Params;
use crate::job::spec::{Role, Spec};
use crate::job::wrapper::placement::Queue;
use moso_queue::records::plan::feed::Largest;
use serde_json::Value;
use std::any::Any;
use std::fmt::Debug;
use std::ops::Range;

/// Makes a job from the arguments of [`Generator::stamped`](crate::job::generate::Generator::stamped).
pub type MakeJob<'a> = Box<dyn Fn(u64, u32, u32, &str, Option<u32>) -> Spec + Send + Sync + 'a>;

/// The part of [`Foreign`](crate::foreign::Foreign) that needs no cluster. A foreign body carries it.
pub trait ForeignRules: Any + Debug + Send + Sync {
    /// The fields of the stored body that belong to the rules.
    fn fields(&self) -> Params;

    fn facts(&self) -> Facts;

    /// Splits the input once, for any number of jobs.
    fn jobs<'a>(&'a self, body: &'a TaskBody) -> MakeJob<'a>;

    /// The body of the build or the merge step.
    fn step(&self, work: TaskBody, role: Role) -> TaskBody;

    /// The files of the primary input, and which of them each job reads.
    fn files_of_jobs<'a>(&self, body: &'a TaskBody) -> Result<(Vec<&'a Value>, Vec<Range<usize>>), Refusal>;

    /// The files of the primary input that one job reads.
    fn files_of_job(&self, body: &TaskBody, index: u32) -> Result<Vec<Value>, Refusal>;

    fn largest(&self, body: &TaskBody) -> Largest;

    /// The storages to which outputs and logs must go.
    fn destinations(&self, params: &Params) -> Vec<String>;

    /// Refuses new parameters that the rules cannot obey. Returns the warnings to append to the reply.
    fn check_params(&self, params: &Params) -> Result<String, Refusal>;

    /// The parameters of a repeated submission, in the form in which the task's own are stored.
    fn resubmitted(&self, params: &Params) -> Result<Params, Refusal>;

    /// The problems of the templates of a task whose work has this many jobs.
    fn problems(&self, work: &TaskBody, jobs: u32) -> Vec<String>;

    /// What the task's status must tell its owner, if it has no other complaint.
    fn warning(&self, params: &Params) -> Option<String>;

    /// Keeps a leased job from running outside its image.
    fn guard_image(&self, body: &TaskBody, job: &mut Spec, queue: Queue<'_>) -> Result<(), String>;
}

impl PartialEq for dyn ForeignRules {
    fn eq(&self, other: &Self) -> bool {
        self.fields() == other.fields()
    }
}

/// How a body differs from those of this crate, which have the default.
#[derive(Clone, Copy, Debug, Default)]
pub struct Facts {
    /// The client's task, if that is not the moso task which has the body.
    pub task: Option<u64>,
    /// The events for whose output each job needs disk.
    pub events_per_job: u64,
    /// The jobs are made from the outputs of a parent, in the order in which those appear.
    pub follows: bool,
    /// A retry can divide the jobs.
    pub is_divisible: bool,
    /// A retry has moved files from some jobs to new ones.
    pub is_resplit: bool,
    /// The names of files get no stamp after a restore.
    pub keeps_attempt_numbers: bool,
    /// A job succeeds even if its pilot does not report all outputs.
    pub may_omit_outputs: bool,
    /// The datasets of the first job are taken for those of all.
    pub has_constant_datasets: bool,
    pub may_rename_logs: bool,
    /// Neither the task's queues nor its wrapper are chosen by its software.
    pub runs_anywhere: bool,
}
