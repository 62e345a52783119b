//! The body of a moso job that is PanDA's.
//!
//! A job without task has its specification as body. The jobs of a task share a body with the task's parameters, from
//! which [`crate::job::generate`] makes each specification when it is needed.

mod foreign;

pub use foreign::{Facts, ForeignRules, MakeJob};

use crate::job::params::TaskParams;
use crate::job::params::{Params, input_items};
use crate::job::spec::{Role, Spec, text};
use crate::job::split_rule::SplitRule;
use moso_queue::records::plan::feed::{JobSlice, Largest};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

const FORMAT: u8 = 1;
/// The key and the value by which a stored body names the rules of this crate.
const OWN_RULES: (&str, &str) = ("rules", "level10");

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
    /// Set if the task was accepted under other rules than those of this crate.
    #[serde(flatten, skip_deserializing, serialize_with = "write_rules")]
    pub foreign: Option<Arc<dyn ForeignRules>>,
    /// The URL of one of PanDA's own wrappers, if the built-in one cannot run the jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wrapper: Option<String>,
    /// The processor type for which the task's library is compiled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processor: Option<String>,
    /// The sandbox was uploaded to moso: a pilot fetches it from the node that it talks to.
    #[serde(default)]
    pub here: bool,
    /// How a step without input is split into jobs.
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
    /// Set if the task's files are in its shard. A merge step has it if its middle names must be looked up there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Source>,
    /// Whether its merge jobs keep samples apart. This is fixed at submission, because the shard forms the merge jobs of
    /// some stored tasks by counting.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub merges_by_sample: bool,
    /// The middle names of the merge jobs that have been looked up, by position. Other jobs get the first of them.
    #[serde(skip)]
    pub middle_names: Arc<BTreeMap<u32, String>>,
    /// The jobs whose files have been loaded from the shard, by position.
    #[serde(skip)]
    pub jobs: BTreeMap<u32, JobFiles>,
    /// Zero unless it has been loaded from the shard.
    #[serde(skip)]
    pub largest: Largest,
    /// The tags for the containers and hardware that its sites must have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub site_needs: Vec<String>,
    /// Further streams of one job, such as `TRN_OUTPUT0` of a merge job: the name of each, and the names of its files.
    #[serde(skip)]
    pub streams: Vec<(String, Vec<String>)>,
}

fn write_rules<S: Serializer>(foreign: &Option<Arc<dyn ForeignRules>>, to: S) -> Result<S::Ok, S::Error> {
    match foreign {
        Some(rules) => to.collect_map(rules.fields()),
        None => to.collect_map([OWN_RULES]),
    }
}

impl TaskBody {
    /// Whether the jobs of this step read slices of the lists in the shard.
    pub fn is_fed(&self) -> bool {
        self.source.is_some() && self.role.is_work()
    }

    pub fn facts(&self) -> Facts {
        self.foreign.as_ref().map(|rules| rules.facts()).unwrap_or_default()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
#[allow(clippy::large_enum_variant, reason = "most bodies are those of tasks, so a box would only add an allocation")]
pub enum Body {
    /// The specification of a job without a task.
    Job(Spec),
    Task(TaskBody),
}

#[derive(Serialize)]
struct Stored {
    panda: u8,
    #[serde(flatten)]
    body: Body,
}

impl Body {
    pub fn write(self) -> Vec<u8> {
        serde_json::to_vec(&Stored { panda: FORMAT, body: self }).expect("texts, numbers and lists are JSON")
    }

    /// Returns `None` if the job was not submitted as PanDA's. The fields of a task that names other rules are first
    /// passed to `decode`, which takes out those that belong to the rules.
    pub fn read(bytes: &[u8], decode: impl FnOnce(&mut Params) -> Option<Arc<dyn ForeignRules>>) -> Option<Body> {
        #[derive(Deserialize)]
        struct Fields {
            panda: u8,
            job: Option<Spec>,
            task: Option<Params>,
        }
        let stored = serde_json::from_slice::<Fields>(bytes).ok().filter(|stored| stored.panda == FORMAT)?;
        let Some(mut fields) = stored.task else { return stored.job.map(Body::Job) };
        let is_own = fields.get(OWN_RULES.0).is_some_and(|rules| rules == OWN_RULES.1);
        let foreign = if is_own { None } else { Some(decode(&mut fields)?) };
        Some(Body::Task(TaskBody { foreign, ..serde_json::from_value(fields.into()).ok()? }))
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
        let read = |bytes: &[u8]| Body::read(bytes, |_| None);
        for body in [Body::Task(TaskBody { user: "ann".into(), ..TaskBody::default() }), Body::Job(Spec::new())] {
            assert_eq!(read(&body.clone().write()), Some(body));
        }
        assert_eq!(read(b"sh -c true"), None);
        assert_eq!(read(br#"{"panda": 2, "job": {}}"#), None);
        assert_eq!(read(br#"{"panda": 1, "task": {"params": {}, "user": "", "site": "", "rules": "other"}}"#), None);
    }

    #[test]
    fn a_stored_body_keeps_its_bytes() {
        let stored = concat!(
            r#"{"panda":1,"task":{"params":{"nJobs":2},"user":"ann","site":"Q","rules":"level10","here":true,"#,
            r#""cut":{"files":0,"events":1,"events_in":2},"parent":7}}"#
        );
        assert_eq!(Body::read(stored.as_bytes(), |_| None).unwrap().write(), stored.as_bytes());
    }
}
