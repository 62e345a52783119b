//! The specification of a PanDA job.

use crate::job::fields;
use moso_proto::step;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use moso_proto::pilot::{BODY_TYPE, resource_type};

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
    spec.get(name).and_then(crate::http::args::whole).unwrap_or(0)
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

/// The output or log that a pilot reports under this name.
pub fn file_named<'a>(spec: &'a Spec, lfn: &str) -> Option<&'a Spec> {
    let written = || files(spec, &["output", "log"]);
    written()
        .find(|file| text(file, "lfn") == lfn)
        .or_else(|| written().find(|file| text(file, "lfn").starts_with("regex|")))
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

/// The default kill code, PanDA's for an aborted job. The pilot is told to stop a running job.
pub const ABORTED: u32 = 3;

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
    fn resource_types_are_pandas() {
        let found = [(1, 0), (1, 2_001), (8, 16_000), (8, 16_008)].map(|(cores, memory)| resource_type(cores, memory));
        assert_eq!(found, ["SCORE", "SCORE_HIMEM", "MCORE", "MCORE_HIMEM"]);
    }
}
