//! Reads a task's options from the keywords of the package's functions.

use crate::error::{Failure, Result};
use moso_actions::{TaskOptions, policy};
use moso_client::Client;
use moso_data::{Parameters, TaskFiles};
use moso_overview::{names, parse};
use moso_proto::object::{Queue, kind::QUEUE};
use moso_proto::v1::TaskSpec;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The keywords that must be parsed or looked up. All others are fields of [`TaskOptions`].
#[derive(Default, Deserialize)]
#[serde(default)]
struct Keywords {
    memory: Option<String>,
    disk: Option<String>,
    wall_time: Option<String>,
    retry_wait: Option<String>,
    not_before: Option<String>,
    expires: Option<String>,
    pause_on: Option<String>,
    goal: Option<String>,
    array: Option<String>,
    watch: Option<String>,
    size_per_job: Option<String>,
    cwd: Option<String>,
    /// With the earlier task whose speed is used.
    time_per_job: Option<(String, u64)>,
    resources: BTreeMap<String, u32>,
    retry_on: Vec<String>,
    parameters: Option<Table>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// Where the jobs' parameters come from.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Table {
    File(PathBuf),
    Lines(PathBuf),
    Json(String),
}

impl Table {
    pub fn read(self) -> moso_data::Result<Parameters> {
        match self {
            Table::File(path) => Parameters::read(&path),
            Table::Lines(path) => Parameters::read_lines(&path),
            Table::Json(rows) => Parameters::from_json(&rows),
        }
    }
}

/// Parses an argument that may be absent.
pub fn parsed<T: Default>(
    name: &str,
    text: Option<&str>,
    parse: fn(&str) -> std::result::Result<T, String>,
) -> Result<T> {
    text.map_or(Ok(T::default()), |text| parse(text).map_err(|why| Failure::Invalid(format!("{name}={text:?}: {why}"))))
}

/// Reads the JSON that `moso.options.encode` makes.
pub async fn options(client: &Client, json: &str) -> Result<TaskOptions> {
    let given: Keywords = serde_json::from_str(json)?;
    let mut options: TaskOptions = serde_json::from_value(given.others.into())?;
    options.memory_mib = parsed("memory", given.memory.as_deref(), parse::mebibytes)?;
    options.disk_mib = parsed("disk", given.disk.as_deref(), parse::mebibytes)?;
    options.wall_time_s = parsed("wall_time", given.wall_time.as_deref(), parse::seconds)?;
    options.retry_wait = parsed("retry_wait", given.retry_wait.as_deref(), |text| parse::duration(text).map(Some))?;
    options.not_before_ms = parsed("not_before", given.not_before.as_deref(), parse::moment)?;
    options.expires_at_ms = parsed("expires", given.expires.as_deref(), |text| parse::moment(text).map(Some))?;
    options.pause_permille = parsed("pause_on", given.pause_on.as_deref(), policy::permille)?;
    options.goal_permille = parsed("goal", given.goal.as_deref(), policy::permille)?;
    options.array = parsed("array", given.array.as_deref(), |text| text.parse().map(Some))?;
    options.watch_every_s = parsed("watch", given.watch.as_deref(), |text| parse::seconds(text).map(Some))?;
    options.cwd = parsed("cwd", given.cwd.as_deref(), |text| parse::directory(text).map(Some))?;
    let mib_per_job = parsed("size_per_job", given.size_per_job.as_deref(), parse::mebibytes)?;
    options.bytes_per_job = (mib_per_job > 0).then_some(u64::from(mib_per_job) << 20);
    if let Some((time, like)) = given.time_per_job {
        let time = parsed("time_per_job", Some(&time), parse::duration)?;
        options.bytes_per_job = Some(TaskFiles::open(client, like).await?.bytes_per(time).await?);
    }
    for (name, count) in given.resources.into_iter().filter(|(_, count)| *count > 0) {
        options.resources.push(parsed("resources", Some(&format!("{name}={count}")), parse::count)?);
    }
    for rule in &given.retry_on {
        options.retry_on.push(parsed("retry_on", Some(rule), policy::rule)?);
    }
    options.parameters = given.parameters.map(Table::read).transpose()?;
    options.queue = queue(client, &options.queue).await?;
    if options.owner.is_empty() {
        options.owner = owner(client);
    }
    Ok(options)
}

/// A task without name and body.
pub async fn task(client: &Client, json: &str) -> Result<TaskSpec> {
    Ok(options(client, json).await?.spec()?)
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
