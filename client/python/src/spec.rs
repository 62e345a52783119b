//! Reads what the jobs of a task have in common from the keywords of the package's functions.

use crate::error::{Failure, Result};
use moso_client::Client;
use moso_overview::{names, parse};
use moso_proto::counts::{self, GPU};
use moso_proto::object::{Queue, kind::QUEUE};
use moso_proto::v1::{Needs, RetryPolicy, TaskSpec};
use serde::Deserialize;
use std::collections::BTreeMap;

/// As `moso.options.Options`, with sizes and times as text.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {
    queue: String,
    cores: u32,
    memory: Option<String>,
    disk: Option<String>,
    gpus: u32,
    resources: BTreeMap<String, u32>,
    wall_time: Option<String>,
    tags: Vec<String>,
    priority: Option<i32>,
    max_attempts: u32,
    allow_overlap: bool,
    group: String,
    share: String,
    label: String,
    python: Option<String>,
}

/// Parses an argument that may be absent.
pub fn parsed<T: Default>(
    name: &str,
    text: Option<&str>,
    parse: fn(&str) -> std::result::Result<T, String>,
) -> Result<T> {
    text.map_or(Ok(T::default()), |text| parse(text).map_err(|why| Failure::Invalid(format!("{name}={text:?}: {why}"))))
}

/// A task without name and body.
pub async fn task(client: &Client, options: &str) -> Result<TaskSpec> {
    let Options {
        queue,
        cores,
        memory,
        disk,
        gpus,
        resources,
        wall_time,
        mut tags,
        priority,
        max_attempts,
        allow_overlap,
        group,
        share,
        label,
        python,
    } = serde_json::from_str(options)?;
    for (name, count) in resources.into_iter().chain([(GPU.to_owned(), gpus)]).filter(|(_, count)| *count > 0) {
        let (name, count) = parsed("resources", Some(&format!("{name}={count}")), parse::count)?;
        tags.push(counts::tag(&name, count));
    }
    tags.extend(python.as_deref().map(moso_proto::call::python_tag));
    let needs = Needs {
        cores,
        memory_mib: parsed("memory", memory.as_deref(), parse::mebibytes)?,
        disk_mib: parsed("disk", disk.as_deref(), parse::mebibytes)?,
        wall_time_s: parsed("wall_time", wall_time.as_deref(), parse::seconds)?,
        tags,
        ..Needs::default()
    };
    Ok(TaskSpec {
        queue: self::queue(client, &queue).await?,
        owner: owner(client),
        priority: priority.unwrap_or(1_000),
        needs: Some(needs),
        retry: (max_attempts > 0).then(|| RetryPolicy { max_attempts, ..RetryPolicy::default() }),
        group,
        share,
        label,
        allow_overlap,
        ..TaskSpec::default()
    })
}

/// Empty: the cluster knows the caller.
pub fn owner(client: &Client) -> String {
    if client.options().tls.is_none() { client.options().author.clone() } else { String::new() }
}

/// Without a name, the cluster's only queue, or all of them.
async fn queue(client: &Client, name: &str) -> Result<String> {
    if !name.is_empty() {
        return Ok(names::queue(client, name).await);
    }
    match &client.find_objects::<Queue>(QUEUE).await?[..] {
        [] => Err(Failure::Other("the cluster has no queues: create one with `moso queue create NAME`".into())),
        [(only, _)] => Ok(only.clone()),
        _ => Ok("*".into()),
    }
}
