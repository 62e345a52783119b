//! The parameters of a client's task, and the types that their values have.

pub mod command;
mod item;
mod reasons;
mod sites;
mod task;
mod value;

pub use item::{Item, ItemType, ParamType, StepParams};
pub use reasons::{Reasons, quote};
pub use sites::{changed_queue, queue_in, queue_of};
pub use task::TaskParams;
pub use value::{CpuTimeUnit, Problem};

use crate::job::spec;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

pub type Params = Map<String, Value>;

pub fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(list) => !list.is_empty(),
        Value::Object(map) => !map.is_empty(),
        Value::Bool(true) | Value::Number(_) => true,
    }
}

pub fn positive(map: &Params, name: &str) -> Option<u64> {
    u64::try_from(spec::number(map, name)).ok().filter(|&number| number > 0)
}

pub fn items(params: &Params) -> impl Iterator<Item = &Params> {
    params.get("jobParameters").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_object)
}

pub fn items_mut(params: &mut Params) -> impl Iterator<Item = &mut Params> {
    params.get_mut("jobParameters").and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}

pub fn is_input(item: &Params) -> bool {
    spec::text(item, "param_type") == "input"
}

/// The parameters as they are stored under the current rules.
///
/// `pathena` marks every constant that mentions an input as an input itself. This turns such constants into plain
/// text, so that pilots do not fetch each file twice.
pub fn normalized(mut params: Params) -> Params {
    // In stored tasks, even 0 and "False" turn this flag on.
    if params.get("noInput").is_some_and(is_set) && !TaskParams::of(&params).no_input {
        params.remove("noInput");
    }
    let dataset = |item: &Params, wanted: ItemType| {
        let item = Item::of(item);
        (item.param_type == ParamType::Input && item.item_type == wanted).then(|| item.dataset.into_owned())
    };
    let named: std::collections::BTreeSet<_> =
        items(&params).filter_map(|item| dataset(item, ItemType::Template)).collect();
    for item in items_mut(&mut params) {
        if dataset(item, ItemType::Constant).is_some_and(|dataset| named.contains(&dataset)) {
            item.retain(|key, _| !matches!(key.as_str(), "param_type" | "dataset" | "files"));
        }
    }
    command::restore(&mut params);
    params
}

/// The input files that the parameters name, in order.
pub fn inputs(params: &Params) -> Vec<&Value> {
    let listed = params.get("pfnList").and_then(Value::as_array);
    let of_item = || primary(params)?.get("files")?.as_array();
    listed.or_else(of_item).into_iter().flatten().collect()
}

pub fn outputs(params: &Params) -> impl Iterator<Item = &Params> {
    items(params).filter(|item| spec::text(item, "param_type") == "output")
}

/// The primary input, by whose files the task is split. `None`: the task has no input, or lists its files separately.
pub fn primary(params: &Params) -> Option<&Params> {
    input_items(params).0
}

/// The primary input and the secondary ones.
pub fn input_items(params: &Params) -> (Option<&Params>, impl Iterator<Item = &Params>) {
    let mut inputs = items(params).filter(|item| is_input(item));
    let apart = ["pfnList", "noInput"].iter().any(|name| params.get(*name).is_some_and(is_set));
    (if apart { None } else { inputs.next() }, inputs)
}

/// The scope of a dataset: `user.NAME`, `group.NAME`, or else the first part of its name.
pub fn scope(dataset: &str) -> String {
    let (head, _) = dataset.split_once(':').unwrap_or((dataset, ""));
    let mut parts = head.split('.');
    match (parts.next(), parts.next()) {
        (Some(first @ ("user" | "group")), Some(second)) => format!("{first}.{second}"),
        (first, _) => first.unwrap_or_default().trim_end_matches('/').to_owned(),
    }
}

/// An identifier that depends only on the seed, so that a job keeps it whenever it is made again.
pub fn guid(seed: &str) -> String {
    let hash = Sha256::digest(seed.as_bytes());
    let hex: String = hash[..16].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

/// The upload that the wrapper unpacks for each job.
pub fn sandbox(params: &Params) -> Option<String> {
    let named = |item| Some(spec::text(item, "value").strip_prefix("-a ")?.split(' ').next()?.to_owned());
    items(params).find_map(named)
}

pub fn name_of(file: &Value) -> String {
    match file {
        Value::Object(file) => spec::text(file, "lfn"),
        // A file's name may be followed by its number of events.
        file => {
            let name = file.as_str().unwrap_or_default();
            let bare = name.rsplit_once('^').filter(|(_, events)| events.parse::<u64>().is_ok());
            bare.map_or(name, |(name, _)| name).to_owned()
        }
    }
}

/// PanDA's number of the request that a task belongs to. Clients treat numbers from ten million on as task ids.
pub fn request_id(task: u64) -> u64 {
    task % 10_000_000
}

/// Scope and name of a dataset or container. Users may leave out the scope if the name begins with it.
pub fn scope_and_name(name: &str) -> (String, &str) {
    let name = name.trim().trim_end_matches('/');
    match name.split_once(':') {
        Some((scope, name)) => (scope.to_owned(), name),
        None => (scope(name), name),
    }
}

pub fn primary_mut(params: &mut Params) -> Option<&mut Params> {
    let is_primary = |item: &Value| item.as_object().zip(primary(params)).is_some_and(|(a, b)| std::ptr::eq(a, b));
    let at = params.get("jobParameters")?.as_array()?.iter().position(is_primary)?;
    params.get_mut("jobParameters")?.get_mut(at)?.as_object_mut()
}

/// The parameters with only the first file of each list, which still shows that there is a list.
pub fn without_lists(params: &Params) -> Params {
    let shortened = |(key, value): (&String, &Value)| {
        let value = match (key.as_str(), value) {
            ("pfnList" | "files", Value::Array(files)) => files.iter().take(1).cloned().collect(),
            ("jobParameters", Value::Array(items)) => items
                .iter()
                .map(|item| item.as_object().map_or(Value::Null, |item| without_lists(item).into()))
                .collect(),
            _ => value.clone(),
        };
        (key.clone(), value)
    };
    params.iter().map(shortened).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_constant_that_repeats_an_input_is_only_text() {
        let input = |kind, dataset| json!({"type": kind, "param_type": "input", "dataset": dataset, "value": "${IN}"});
        let params = json!({"jobParameters": [input("constant", "a"), input("template", "a"), input("constant", "b")]});
        let params = normalized(params.as_object().unwrap().clone());
        assert_eq!(items(&params).map(is_input).collect::<Vec<_>>(), [false, true, true]);
        assert_eq!(params["jobParameters"][0], json!({"type": "constant", "value": "${IN}"}));
    }
}
