//! How the parameters of an old task become jobs. It must keep exactly its jobs, even where they differ from PanDA's.
//!
//! Its lists of files are part of its parameters, or are read from its parent's reports whenever a job is made.

pub mod chain;
mod check;
pub mod generate;
pub mod needs;
pub mod secondary;
mod select;
pub mod slicer;
pub mod split;
mod split_rule;
mod template;
#[cfg(test)]
pub mod tests;

use moso_panda::foreign::Refusal;
use moso_panda::job::body::{Facts, ForeignRules, MakeJob, TaskBody};
use moso_panda::job::generate::destination;
use moso_panda::job::params::{self, Params};
use moso_panda::job::spec::{Role, Spec};
use moso_panda::job::wrapper::placement::Queue;
use moso_panda::job::wrapper::{self, container};
use moso_queue::records::plan::feed::Largest;
use moso_queue::records::workflow::slices::Slice;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use split::SplitRule;
use std::any::Any;
use std::ops::Range;
use std::sync::Arc;

/// The warning for a task that has an image and the rules of 0.3.
const UNCHECKED: &str = "an earlier version of moso has accepted the task, so it is not limited to queues that start \
    containers: check that its jobs run in their image, and not directly on the host";

/// The version under whose rules a task was accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rules {
    /// 0.1 to 0.3, or a later version in a cluster that had not reached feature level 9.
    #[default]
    #[serde(rename = "released")]
    V0_3,
    /// 0.4, or 0.5 in a cluster at feature level 9.
    #[serde(rename = "current")]
    V0_4,
}

impl Rules {
    pub fn is_v0_3(&self) -> bool {
        *self == Rules::V0_3
    }
}

/// What only the body of an old task has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Old {
    #[serde(skip_serializing_if = "Rules::is_v0_3")]
    pub rules: Rules,
    /// The client's task, if this moso task is a later part of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<u64>,
    /// The positions of these jobs in the client's task, as half-open ranges. Empty: all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub positions: Vec<(u32, u32)>,
    /// Attempts of these jobs before this moso task. They count for the names of files.
    #[serde(skip_serializing_if = "is_default")]
    pub earlier: u32,
    /// How the task is split into jobs. Tasks of version 0.1 have no rule.
    #[serde(rename = "cut", skip_serializing_if = "Option::is_none")]
    pub split_rule: Option<SplitRule>,
    /// The jobs read outputs of the task's parent, which are known when a pilot takes the job.
    #[serde(skip_serializing_if = "is_default")]
    pub follows: bool,
    /// Those of one such job.
    #[serde(skip)]
    pub inputs: Option<Vec<Value>>,
    /// The part of them that the job reads. `None`: all of them.
    #[serde(skip)]
    pub slice: Option<Slice>,
}

pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Old {
    /// Takes its fields out of those of a stored body.
    pub fn take(fields: &mut Params) -> Option<Old> {
        let own = ["rules", "task", "positions", "earlier", "cut", "follows"];
        serde_json::from_value(own.into_iter().filter_map(|name| fields.remove_entry(name)).collect()).ok()
    }

    pub fn of(body: &TaskBody) -> &Old {
        let rules = body.foreign.as_deref().and_then(|rules| (rules as &dyn Any).downcast_ref());
        rules.expect("this crate gets only the bodies that it has decoded")
    }

    /// Gives a body these rules.
    pub fn into_body(self, body: TaskBody) -> TaskBody {
        TaskBody { foreign: Some(Arc::new(self)), ..body }
    }

    /// The position in the client's task of the job at `index` of this moso task.
    pub fn position(&self, index: u32) -> u32 {
        let mut left = index;
        for &(start, end) in &self.positions {
            match left.checked_sub(end.saturating_sub(start)) {
                Some(more) => left = more,
                None => return start.saturating_add(left),
            }
        }
        left
    }

    /// The rule by which the files in its parameters are split.
    pub fn list_rule(&self) -> Option<&SplitRule> {
        self.split_rule.as_ref().filter(|_| !self.follows)
    }
}

impl ForeignRules for Old {
    fn fields(&self) -> Params {
        let Ok(Value::Object(fields)) = serde_json::to_value(self) else { unreachable!("a structure is an object") };
        fields
    }

    fn facts(&self) -> Facts {
        let (rule, is_v0_3) = (self.split_rule.as_ref(), self.rules.is_v0_3());
        Facts {
            task: self.task,
            events_per_job: rule.map_or(0, |rule| rule.events),
            follows: self.follows,
            is_divisible: !is_v0_3 && self.list_rule().is_some_and(|rule| rule.files_per_job() > 0),
            is_resplit: rule.is_some_and(|rule| rule.resplits() > 0),
            keeps_attempt_numbers: is_v0_3,
            may_omit_outputs: is_v0_3,
            has_constant_datasets: is_v0_3,
            may_rename_logs: is_v0_3,
            runs_anywhere: is_v0_3,
        }
    }

    fn jobs<'a>(&'a self, body: &'a TaskBody) -> MakeJob<'a> {
        generate::jobs(body)
    }

    fn step(&self, work: TaskBody, role: Role) -> TaskBody {
        generate::step(work, role)
    }

    fn files_of_jobs<'a>(&self, body: &'a TaskBody) -> Result<(Vec<&'a Value>, Vec<Range<usize>>), Refusal> {
        let files = split::chosen(body)?;
        let jobs = self.split_rule.as_ref().map(|rule| rule.files_of_jobs(&files, usize::MAX));
        Ok((files, jobs.unwrap_or_default()))
    }

    fn files_of_job(&self, body: &TaskBody, index: u32) -> Result<Vec<Value>, Refusal> {
        let Some(rule) = &self.split_rule else { return Ok(Vec::new()) };
        Ok(rule.job_input(&split::chosen(body)?, self.position(index)).files.iter().copied().cloned().collect())
    }

    fn largest(&self, body: &TaskBody) -> Largest {
        needs::largest(body)
    }

    fn destinations(&self, params: &Params) -> Vec<String> {
        destination::all_by(params, if self.rules.is_v0_3() { template::destination } else { destination::of })
    }

    fn check_params(&self, params: &Params) -> Result<String, Refusal> {
        check::check(params, self.rules)
    }

    fn resubmitted(&self, params: &Params) -> Result<Params, Refusal> {
        match self.rules {
            Rules::V0_3 => check::check(params, self.rules).map(|_| params.clone()),
            Rules::V0_4 => Ok(params::normalized(params.clone())),
        }
    }

    fn problems(&self, work: &TaskBody, jobs: u32) -> Vec<String> {
        check::problems(work, jobs)
    }

    fn warning(&self, params: &Params) -> Option<String> {
        (self.rules.is_v0_3() && container::has_image(params)).then(|| UNCHECKED.to_owned())
    }

    fn guard_image(&self, body: &TaskBody, job: &mut Spec, queue: Queue<'_>) -> Result<(), String> {
        match self.rules {
            Rules::V0_4 => return wrapper::check_queue(job, queue),
            Rules::V0_3 if container::encloses_pilot(queue.data) => {}
            // Queues did not have to declare containers for such a task, so only the wrapper can tell whether there is one.
            Rules::V0_3 => wrapper::require_image(job, body),
        }
        Ok(())
    }
}
