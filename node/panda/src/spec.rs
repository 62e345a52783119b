//! The specification of a PanDA job, and how it is stored as the body of a moso job.
//!
//! A job without task has its specification as body. The jobs of a task share a body with the task's parameters, from
//! which [`super::generate`] makes each specification when it is needed.

use super::split::SplitRule;
use super::{attempt, build, fields, generate, merge};
use moso_proto::step;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use moso_proto::pilot::BODY_TYPE;
const FORMAT: u8 = 1;

/// The fields of a job by PanDA's names, without those that are not set. `Files` is the list of its files.
pub type Spec = Map<String, Value>;

/// What jobs do for a client's task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The jobs that the client asked for.
    #[default]
    Work,
    /// The job that builds the library.
    Build,
    /// The jobs that merge outputs.
    Merge,
}

impl Role {
    /// The name of the step in moso's own API.
    pub fn name(self) -> &'static str {
        match self {
            Role::Work => step::Role::Work,
            Role::Build => step::Role::Build,
            Role::Merge => step::Role::Merge,
        }
        .name()
    }

    pub fn named(name: &str) -> Role {
        [Role::Build, Role::Merge].into_iter().find(|role| role.name() == name).unwrap_or_default()
    }

    pub fn is_work(&self) -> bool {
        *self == Role::Work
    }
}

/// What the jobs of a task have in common.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskBody {
    pub params: Map<String, Value>,
    pub user: String,
    pub site: String,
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
    /// How the task is split into jobs. Tasks of version 0.1 have no rule.
    #[serde(rename = "cut", default, skip_serializing_if = "Option::is_none")]
    pub split_rule: Option<SplitRule>,
    #[serde(default, skip_serializing_if = "Role::is_work")]
    pub role: Role,
    /// The jobs read outputs of the task's parent, which are known when a pilot takes the job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows: bool,
    /// Those of one such job.
    #[serde(skip)]
    pub inputs: Option<Vec<Value>>,
}

pub fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl TaskBody {
    /// Makes the body of a task's work that of another step.
    pub fn of_step(self, role: Role) -> TaskBody {
        let params = match role {
            Role::Work => return self,
            Role::Build => build::params(&self.params).unwrap_or_default(),
            Role::Merge => merge::params(&self.params),
        };
        TaskBody { params, role, split_rule: Some(SplitRule::default()), follows: false, ..self }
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

    /// The specification of an attempt of the job at `index` of a moso task. `base`: scheme and host by which the
    /// caller reaches this node.
    pub fn spec(&self, task: u64, index: u32, attempt: u32, base: &str) -> Spec {
        let (mut spec, earlier) = match self {
            Body::Job(spec) => (spec.clone(), 0),
            Body::Task(body) => {
                let mut job = generate::job(body, body.task.unwrap_or(task), body.position(index), base);
                if body.role.is_work() && merge::is_asked(&body.params) {
                    merge::set_apart(&mut job);
                }
                (job, body.earlier)
            }
        };
        attempt::name_files(&mut spec, attempt.saturating_add(earlier));
        spec
    }
}

/// Reads a job as clients send it: its fields in their order, then the list of its files.
pub fn from_list(list: &[Value]) -> Option<Spec> {
    let (files, values) = list.split_last()?;
    if values.len() > fields::JOB.len() {
        return None;
    }
    let given = |names: &[&str], values: &[Value]| -> Spec {
        let pairs = names.iter().zip(values).filter(|(_, value)| !is_null(value));
        pairs.map(|(name, value)| ((*name).to_owned(), value.clone())).collect()
    };
    let mut spec = given(&fields::JOB, values);
    let file = |file: &Value| {
        let values = file.as_array()?;
        Some(Value::Object(given(&fields::FILE, &values[..values.len().min(fields::FILE.len())])))
    };
    let files: Vec<Value> = files.as_array()?.iter().map(file).collect::<Option<_>>()?;
    spec.insert("Files".into(), files.into());
    Some(spec)
}

fn is_null(value: &Value) -> bool {
    value.is_null() || value == "NULL" || value == "None"
}

/// A field as a text, empty if it is absent.
pub fn text(spec: &Spec, name: &str) -> String {
    match spec.get(name) {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => text.clone(),
        Some(value) => value.to_string(),
    }
}

/// A field as an integer, 0 if it is absent or not a number.
pub fn number(spec: &Spec, name: &str) -> i64 {
    spec.get(name).and_then(super::args::whole).unwrap_or(0)
}

/// A field as a count, 0 if it is absent, negative or too large.
pub fn count(spec: &Spec, name: &str) -> u32 {
    u32::try_from(number(spec, name)).unwrap_or(0)
}

/// The job's files of these types.
pub fn files<'a>(spec: &'a Spec, kinds: &'a [&str]) -> impl Iterator<Item = &'a Spec> {
    let files = spec.get("Files").and_then(Value::as_array).into_iter().flatten();
    files.filter_map(Value::as_object).filter(|file| kinds.contains(&&*text(file, "type")))
}

/// The label by which pilots find a job or the jobs of a task. HammerCloud's tests have one of their own, because they
/// also run at queues in state `test`.
pub fn label(spec: &Spec) -> String {
    match text(spec, "prodSourceLabel") {
        _ if text(spec, "processingType").starts_with("gangarobot") => "gangarobot".to_owned(),
        label if label.is_empty() => "user".to_owned(),
        label => label,
    }
}

/// Whether pilots get the secrets of the owner with a job. Tasks have a parameter for that, and jobs have `us` in
/// `specialHandling`.
pub fn uses_secrets(body: &Body) -> bool {
    match body {
        Body::Job(spec) => text(spec, "specialHandling").split(',').any(|word| word == "us"),
        Body::Task(task) => task.params.get("useSecrets").is_some_and(|value| *value == true),
    }
}

/// PanDA's resource type for a job with these needs.
pub fn resource_type(cores: u32, memory_mib: u32) -> &'static str {
    match (cores > 1, memory_mib / cores.max(1) > 2_000) {
        (false, false) => "SCORE",
        (false, true) => "SCORE_HIMEM",
        (true, false) => "MCORE",
        (true, true) => "MCORE_HIMEM",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_list_is_read_by_position() {
        let mut list = vec![json!("NULL"); fields::JOB.len()];
        list[9] = json!("http://x/bash-c");
        list[17] = json!(1);
        let file = json!(["NULL", "NULL", "g", "out.txt", "output", "NULL", null, "NULL", "NULL", "NULL"]);
        list.push(json!([file]));
        let spec = from_list(&list).unwrap();
        assert_eq!((text(&spec, "transformation").as_str(), number(&spec, "maxAttempt")), ("http://x/bash-c", 1));
        assert_eq!(files(&spec, &["output"]).map(|f| text(f, "lfn")).collect::<Vec<_>>(), ["out.txt"]);
        assert_eq!(spec.len(), 3);
        for bad in [json!([]), json!([1, 2]), json!(["NULL", [7]])] {
            assert_eq!(from_list(bad.as_array().unwrap()), None, "{bad}");
        }
        let mut long = vec![json!("NULL"); fields::JOB.len() + 1];
        long.push(json!([]));
        assert_eq!(from_list(&long), None);
    }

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

    #[test]
    fn resource_types_are_pandas() {
        let found = [(1, 0), (1, 2_001), (8, 16_000), (8, 16_008)].map(|(cores, memory)| resource_type(cores, memory));
        assert_eq!(found, ["SCORE", "SCORE_HIMEM", "MCORE", "MCORE_HIMEM"]);
    }
}
