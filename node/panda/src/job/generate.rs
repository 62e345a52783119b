//! Makes the jobs of a client's task from its parameters.
//!
//! A job is a pure function of the parameters and its position, so nothing needs to be stored for it before it runs.

pub mod current;
pub mod destination;

use crate::job::attempt;
use crate::job::body::JobFiles;
use crate::job::body::{Body, MakeJob, TaskBody};
use crate::job::build;
use crate::job::input::rule;
use crate::job::merge;
use crate::job::params::{Params, TaskParams, guid, outputs, primary, request_id, scope};
use crate::job::spec::{self, Spec};
use crate::job::split_rule::JobInput;
use crate::job::template::middle_name;
use serde_json::{Map, Value, json};

/// Where the wrapper of user jobs is served.
pub const WRAPPER: &str = "/trf/user/runGen-00-00-02";

/// The values of placeholders in a template.
pub struct Names<'a> {
    pub task: u64,
    pub serial: String,
    /// Scheme and host by which the pilot reaches this node.
    base: &'a str,
    pub source: String,
    /// The address of the task's library.
    pub library: Option<String>,
    pub job_input: JobInput<'a>,
    /// The item of each secondary input, and the job's files of it.
    pub streams: Vec<(&'a Params, Vec<&'a Value>)>,
    pub position: u32,
    pub params: &'a Params,
    /// The same parameters, parsed.
    pub asked: TaskParams<'a>,
}

impl<'a> Names<'a> {
    pub fn new(
        body: &'a TaskBody,
        task: u64,
        position: u32,
        base: &'a str,
        job_input: JobInput<'a>,
        streams: Vec<(&'a Params, Vec<&'a Value>)>,
    ) -> Self {
        let (params, asked) = (&body.params, TaskParams::of(&body.params));
        Names {
            task,
            serial: format!("{:06}", u64::from(position) + 1),
            base,
            source: if body.here || asked.source_url.is_empty() {
                base.to_owned()
            } else {
                asked.source_url.to_string()
            },
            library: build::library(task, params).map(|name| format!("{base}/cache/{name}")),
            job_input,
            streams,
            position,
            params,
            asked,
        }
    }

    /// The job's inputs, if the pilot must fetch them.
    pub fn input_files(&self) -> Vec<Value> {
        let mut files = fetched(primary(self.params), self.job_input.files);
        files.extend(self.streams.iter().flat_map(|(item, own)| fetched(Some(item), own)));
        files
    }

    /// An output or the log.
    pub fn output(&self, kind: &str, [lfn, dataset]: [String; 2], destination: Option<String>) -> Value {
        let mut file = json!({
            "lfn": lfn, "type": kind, "dataset": dataset, "destinationDBlock": dataset, "scope": scope(&dataset),
        });
        if kind == "log" {
            file["GUID"] = guid(&format!("{}.{}.{lfn}", self.task, self.serial)).into();
        }
        if let Some(storage) = destination {
            file["destinationSE"] = storage.into();
        }
        file
    }
}

/// Fields of an output, each with the key of its item from which it is copied.
pub const COPIED: [(&str, &str); 2] = [("destinationDBlockToken", "token"), ("allowNoOutput", "allowNoOutput")];

/// An input file, given by its name or by its fields.
fn input(file: &Value, dataset: &str) -> Value {
    let mut map = match file {
        Value::Object(map) => map.clone(),
        other => Map::from_iter([("lfn".to_owned(), other.clone())]),
    };
    map.insert("type".into(), "input".into());
    map.entry("dataset").or_insert_with(|| dataset.into());
    map.entry("scope").or_insert_with(|| scope(dataset).into());
    map.into()
}

/// Makes the first attempt of the job at `index`. `base`: scheme and host by which the pilot reaches this node.
pub fn job(body: &TaskBody, task: u64, index: u32, base: &str) -> Spec {
    match &body.foreign {
        Some(rules) => rules.jobs(body)(task, index, 1, base, None),
        None => attempt_of(body, task, index, 1, base, None),
    }
}

fn attempt_of(body: &TaskBody, task: u64, position: u32, attempt: u32, base: &str, stamp: Option<u32>) -> Spec {
    if let Some(name) = body.middle_names.get(&position).or(body.middle_names.values().next()) {
        let mut own = TaskBody { middle_names: Default::default(), ..body.clone() };
        middle_name::fill_in(name, &mut own.params);
        return attempt_of(&own, task, position, attempt, base, stamp);
    }
    let unloaded = JobFiles::default();
    let own = body.is_fed().then(|| body.jobs.get(&position).unwrap_or(&unloaded));
    let files: Vec<&Value> = own.iter().flat_map(|own| &own.primary).collect();
    let job_input = match own {
        Some(JobFiles { slice, .. }) => JobInput {
            files: &files,
            at: 0,
            skip: slice.skip,
            first: slice.events_before.saturating_add(1),
            events: slice.events.unwrap_or(0),
        },
        None => body.split_rule.clone().unwrap_or_default().job_without_input(position),
    };
    let streams = own.map(|own| own.streams(&body.params)).unwrap_or_default();
    let names = Names::new(body, task, position, base, job_input, streams);
    current::job(&names, body, files.first().copied(), attempt, stamp)
}

/// A job without its files and arguments.
pub fn outline(names: &Names<'_>, body: &TaskBody) -> Spec {
    let &Names { task, position, base, params, ref asked, .. } = names;
    let mut made = Spec::new();
    let mut put = |key: &str, value: Value| drop(made.insert(key.to_owned(), value));
    let given = Some(spec::text(params, "transPath")).filter(|path| !path.is_empty());
    put("transformation", given.unwrap_or_else(|| format!("{base}{WRAPPER}")).into());
    put("jobName", format!("{}.{}", asked.task_name.trim_end_matches('/'), names.serial).into());
    put("jobDefinitionID", (u64::from(position) + 1).into());
    put("jediTaskID", task.into());
    put("taskID", task.into());
    put("reqID", request_id(task).into());
    put("prodUserID", body.user.clone().into());
    put("prodUserName", body.user.clone().into());
    put("computingSite", body.site.clone().into());
    put("prodSourceLabel", asked.label().into());
    put("currentPriority", asked.priority().into());
    put("coreCount", asked.cores().into());
    put("minRamCount", asked.memory_mib().into());
    put("maxDiskCount", disk_of(body, asked).into());
    put("maxWalltime", asked.wall_time_s().into());
    // Scripts send -1 for a number that is not set.
    if asked.walltime.max_cpu_count > 1 {
        put("maxCpuCount", asked.walltime.max_cpu_count.into());
    }
    if asked.no_looping_check || asked.looping_check == Some(false) {
        put("loopingCheck", false.into());
    }
    put("resource_type", spec::resource_type(asked.cores(), asked.memory_mib()).into());
    for (key, name) in SAME {
        let value = spec::text(params, name);
        if !value.is_empty() {
            put(key, value.into());
        }
    }
    made
}

/// Fields of a job that are copied from the task's parameters.
const SAME: [(&str, &str); 7] = [
    ("VO", "vo"),
    ("processingType", "processingType"),
    ("workingGroup", "workingGroup"),
    ("cmtConfig", "architecture"),
    ("AtlasRelease", "transUses"),
    ("homepackage", "transHome"),
    ("container_name", "container_name"),
];

/// The files of an input, which pilots fetch. There is no input if the payload itself reads files by their full names.
pub fn fetched(item: Option<&Params>, files: &[&Value]) -> Vec<Value> {
    let dataset = item.map(|item| spec::text(item, "dataset"));
    dataset.map(|dataset| files.iter().map(|file| input(file, &dataset)).collect()).unwrap_or_default()
}

/// The items of a task's outputs and log, each with the type of its file.
pub fn written(params: &Params) -> impl Iterator<Item = (&Params, &'static str)> {
    let log = params.get("log").and_then(Value::as_object);
    outputs(params).map(|item| (item, "output")).chain(log.map(|log| (log, "log")))
}

/// Completes the arguments with the outputs that the wrapper need not find.
pub fn allow_missing(mut arguments: String, job: &Spec, is_built_in: bool) -> String {
    let optional = spec::files(job, &["output"]).filter(|file| file.contains_key("allowNoOutput"));
    let names: Vec<_> = optional.map(|file| spec::text(file, "lfn")).collect();
    // Version 2.2 of the client passes this option to the wrapper itself.
    if !names.is_empty() && is_built_in && !arguments.contains("--allowNoOutput") {
        arguments += &format!("--allowNoOutput={}", names.join(","));
    }
    arguments.truncate(arguments.trim_end().len());
    arguments
}

/// Renames the outputs of a job if they are to be merged.
pub fn set_apart(job: &mut Spec, body: &TaskBody, asked: &TaskParams<'_>) {
    if body.role.is_work() && asked.merge_output {
        merge::set_apart(job, asked);
    }
}

/// Disk for each job, MiB: for its work, and for the output of its events.
pub fn disk_mib(body: &TaskBody) -> u32 {
    disk_of(body, &TaskParams::of(&body.params))
}

fn disk_of(body: &TaskBody, task: &TaskParams<'_>) -> u32 {
    let events = match &body.split_rule {
        _ if body.is_fed() => rule::events_per_job(&body.params, task),
        Some(rule) => rule.events,
        None => body.facts().events_per_job,
    };
    let output = task.out_disk_unit.kib(task.out_disk_count).saturating_mul(events);
    let sum = task.work_disk_unit.kib(task.work_disk_count).saturating_add(output);
    u32::try_from(sum.div_ceil(1_024)).unwrap_or(u32::MAX)
}

impl Body {
    /// Like [`Generator::spec`], for a single job.
    pub fn spec(&self, task: u64, index: u32, attempt: u32, base: &str) -> Spec {
        self.generator().spec(task, index, attempt, base)
    }

    pub fn generator(&self) -> Generator<'_> {
        let foreign = match self {
            Body::Job(_) => None,
            Body::Task(body) => body.foreign.as_ref().map(|rules| rules.jobs(body)),
        };
        Generator { body: self, foreign }
    }
}

/// Makes any number of a task's jobs, and splits its input only once.
pub struct Generator<'a> {
    pub(super) body: &'a Body,
    foreign: Option<MakeJob<'a>>,
}

impl Generator<'_> {
    /// The specification of an attempt of the job at `index` of a moso task. `base`: scheme and host by which the
    /// caller reaches this node.
    pub fn spec(&self, task: u64, index: u32, attempt: u32, base: &str) -> Spec {
        self.stamped(task, index, attempt, base, None)
    }

    /// Like [`spec`](Self::spec). After a restore, a stamp replaces the attempt's number in the names of files.
    pub fn stamped(&self, task: u64, index: u32, attempt: u32, base: &str, stamp: Option<u32>) -> Spec {
        match self.body {
            Body::Job(spec) => {
                let mut spec = spec.clone();
                attempt::name_files(&mut spec, attempt);
                spec
            }
            Body::Task(_) if let Some(make) = &self.foreign => make(task, index, attempt, base, stamp),
            Body::Task(body) => attempt_of(body, task, index, attempt, base, stamp),
        }
    }
}

#[cfg(test)]
mod tests;
