//! The body of a moso job that is PanDA's.
//!
//! A job without task has its specification as body. The jobs of a task share a body with the task's parameters, from
//! which [`crate::job::generate`] makes each specification when it is needed.

use crate::job::params::TaskParams;
use crate::job::params::{Params, input_items};
use crate::job::spec::{Role, Spec, text};
use crate::job::split_rule::SplitRule;
use moso_proto::level;
use moso_queue::records::plan::feed::{JobSlice, Largest};
use moso_queue::records::workflow::slices::Slice;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

const FORMAT: u8 = 1;

/// The rules by which a task's parameters become jobs.
///
/// Jobs are computed when they are needed, so a change of the rules would change the inputs, seeds and output names of
/// a task that is half done. A task therefore keeps the rules under which it was accepted, also when it is retried or
/// extended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rules {
    /// The task was accepted below [`level::PRODUCTION`], where an older node may hand out its jobs.
    #[default]
    #[serde(rename = "released")]
    V0_3,
    /// The task was accepted below [`level::PANDA_SPLITTING`].
    #[serde(rename = "current")]
    V0_4,
    #[serde(rename = "level10")]
    V0_5,
}

impl Rules {
    /// The rules for a task that is accepted at this feature level.
    pub fn at_level(level: u32) -> Rules {
        match level {
            level::PANDA_SPLITTING.. => Rules::V0_5,
            level::PRODUCTION => Rules::V0_4,
            _ => Rules::V0_3,
        }
    }

    pub fn is_v0_3(&self) -> bool {
        *self == Rules::V0_3
    }
}

/// How the [feed](moso_queue::records::plan::feed) of a task gets its files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Source {
    /// Its primary input is what its parent's jobs have reported. Otherwise the parameters or Rucio list it.
    pub reads_parent: bool,
    /// Some of that input is its parent's, so that the recorded numbers of events override the declared one.
    pub has_parents_counts: bool,
    /// Its outputs have not been checked with Rucio at submission.
    pub is_unchecked: bool,
}

/// What one job of a task with a source reads.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobFiles {
    pub slice: JobSlice,
    pub primary: Vec<Value>,
    /// Each with the number of its input.
    pub secondary: Vec<(u16, Value)>,
}

impl JobFiles {
    /// The item of each secondary input, and the job's files of it.
    pub fn streams<'a>(&'a self, params: &'a Params) -> Vec<(&'a Params, Vec<&'a Value>)> {
        let files =
            |input| self.secondary.iter().filter(|(of, _)| usize::from(*of) == input).map(|(_, file)| file).collect();
        input_items(params).1.enumerate().map(|(input, item)| (item, files(input))).collect()
    }
}

/// What the jobs of a task have in common.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskBody {
    pub params: Map<String, Value>,
    pub user: String,
    pub site: String,
    #[serde(default, skip_serializing_if = "Rules::is_v0_3")]
    pub rules: Rules,
    /// The URL of one of PanDA's own wrappers, if the built-in one cannot run the jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wrapper: Option<String>,
    /// The processor type for which the task's library is compiled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processor: Option<String>,
    /// The client's task, if this moso task retries some of its jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<u64>,
    /// The positions of these jobs in the client's task, as half-open ranges. Empty: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub positions: Vec<(u32, u32)>,
    /// The sandbox was uploaded to moso: a pilot fetches it from the node that it talks to.
    #[serde(default)]
    pub here: bool,
    /// Attempts of these jobs before this moso task. They count for the names of files.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub earlier: u32,
    /// How the task is split into jobs. Tasks of version 0.1, and those with a source, have no rule.
    #[serde(rename = "cut", default, skip_serializing_if = "Option::is_none")]
    pub split_rule: Option<SplitRule>,
    #[serde(default, skip_serializing_if = "Role::is_work")]
    pub role: Role,
    /// The task that was named as the parent, even if this one neither follows it nor waits for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<u64>,
    /// The time of the last backup that had been restored when the task was accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_ms: Option<u64>,
    /// Set if the task's files are in its shard. A merge step has it while its middle name must be looked up there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Source>,
    /// The jobs whose files have been loaded from the shard, by position.
    #[serde(skip)]
    pub jobs: BTreeMap<u32, JobFiles>,
    /// Zero unless it has been loaded from the shard.
    #[serde(skip)]
    pub largest: Largest,
    /// The tags for the containers and hardware that its sites must have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub site_needs: Vec<String>,
    /// Below feature level 10: the jobs read outputs of the task's parent, which are known when a pilot takes the job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows: bool,
    /// Those of one such job.
    #[serde(skip)]
    pub inputs: Option<Vec<Value>>,
    /// The part of them that the job reads. `None`: all of them.
    #[serde(skip)]
    pub slice: Option<Slice>,
    /// Further streams of one job, such as `TRN_OUTPUT0` of a merge job: the name of each, and the names of its files.
    #[serde(skip)]
    pub streams: Vec<(String, Vec<String>)>,
}

pub fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl TaskBody {
    /// Whether the jobs of this step read slices of the lists in the shard.
    pub fn is_fed(&self) -> bool {
        self.source.is_some() && self.role.is_work()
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
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(clippy::large_enum_variant, reason = "most bodies are those of tasks, so a box would only add an allocation")]
pub enum Body {
    /// The specification of a job without a task.
    Job(Spec),
    Task(TaskBody),
}

#[derive(Serialize, Deserialize)]
struct Stored {
    panda: u8,
    #[serde(flatten)]
    body: Body,
}

impl Body {
    pub fn write(self) -> Vec<u8> {
        serde_json::to_vec(&Stored { panda: FORMAT, body: self }).expect("texts, numbers and lists are JSON")
    }

    /// `None`: the job was not submitted as PanDA's.
    pub fn read(bytes: &[u8]) -> Option<Body> {
        let stored: Stored = serde_json::from_slice(bytes).ok()?;
        (stored.panda == FORMAT).then_some(stored.body)
    }
}

/// Whether pilots get the secrets of the owner with a job. Tasks have a parameter for that, and jobs have `us` in
/// `specialHandling`.
pub fn uses_secrets(body: &Body) -> bool {
    match body {
        Body::Job(spec) => text(spec, "specialHandling").split(',').any(|word| word == "us"),
        Body::Task(task) => TaskParams::of(&task.params).use_secrets,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_are_read_back_and_those_of_other_programs_are_not() {
        let task = TaskBody { user: "ann".into(), positions: vec![(3, 5), (9, 10)], ..TaskBody::default() };
        assert_eq!([0, 1, 2].map(|index| task.position(index)), [3, 4, 9]);
        for body in [Body::Task(task), Body::Job(Spec::new())] {
            assert_eq!(Body::read(&body.clone().write()), Some(body));
        }
        assert_eq!(TaskBody::default().position(7), 7);
        assert_eq!(Body::read(b"sh -c true"), None);
        assert_eq!(Body::read(br#"{"panda": 2, "job": {}}"#), None);
    }
}
