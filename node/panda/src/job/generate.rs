//! Makes the jobs of a client's task from its parameters.
//!
//! A job is a pure function of the parameters and its position, so nothing needs to be stored for it before it runs.
//! [`split`] decides which input it gets.

mod current;
pub mod destination;
pub mod released;

use crate::job::attempt;
use crate::job::body::JobFiles;
use crate::job::body::{Body, Rules, TaskBody};
use crate::job::build;
use crate::job::compat::chain;
use crate::job::compat::secondary::Stream;
use crate::job::compat::split::{self, JobIndex, JobInput};
use crate::job::input::rule;
use crate::job::merge;
use crate::job::params::{Params, TaskParams, guid, inputs, is_set, outputs, primary, request_id, scope};
use crate::job::spec::{self, Spec};
use crate::job::wrapper;
use serde_json::{Map, Value, json};

/// Where the wrapper of user jobs is served.
pub const WRAPPER: &str = "/trf/user/runGen-00-00-02";

/// The values of placeholders in a template.
struct Names<'a> {
    task: String,
    serial: String,
    source: String,
    /// The address of the task's library.
    library: Option<String>,
    job_input: JobInput<'a>,
    /// The item of each secondary input, and the job's files of it.
    streams: Vec<(&'a Params, Vec<&'a Value>)>,
    position: u32,
    params: &'a Params,
    /// The same parameters, parsed.
    asked: &'a TaskParams<'a>,
    rules: Rules,
}

impl Names<'_> {
    fn output(&self, item: &Params, kind: &str, [lfn, dataset]: [String; 2]) -> Value {
        let mut file = json!({
            "lfn": lfn, "type": kind, "dataset": dataset, "destinationDBlock": dataset, "scope": scope(&dataset),
        });
        if kind == "log" {
            file["GUID"] = guid(&format!("{}.{}.{lfn}", self.task, self.serial)).into();
        }
        if let Some(storage) = destination::of(item, self.params, self.rules) {
            file["destinationSE"] = storage.into();
        }
        for (key, name) in [("destinationDBlockToken", "token"), ("allowNoOutput", "allowNoOutput")] {
            if let Some(value) = item.get(name).filter(|value| self.rules.is_v0_3() || is_set(value)) {
                file[key] = value.clone();
            }
        }
        file
    }
}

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

/// Makes the job at `position` of a client's task. `base`: scheme and host by which the pilot reaches this node.
pub fn job(body: &TaskBody, task: u64, position: u32, base: &str) -> Spec {
    attempt_of(body, &SplitInput::of(body), task, position, 1, base, None)
}

/// For a task from below feature level 10, the part of making a job whose cost grows with the task's input.
#[derive(Default)]
struct SplitInput<'a> {
    files: Vec<&'a Value>,
    index: Option<JobIndex>,
    streams: Vec<Stream<'a>>,
}

impl<'a> SplitInput<'a> {
    fn of(body: &'a TaskBody) -> Self {
        if body.rules == Rules::V0_5 {
            return SplitInput::default();
        }
        let files = match &body.inputs {
            Some(files) => files.iter().collect(),
            None if body.split_rule.is_some() => split::chosen(body).unwrap_or_default(),
            None => inputs(&body.params),
        };
        let index = body.split_rule.as_ref().filter(|_| !body.follows).map(|rule| rule.index(&files));
        SplitInput { index, streams: Stream::all(body, &files).unwrap_or_default(), files }
    }
}

fn attempt_of(
    body: &TaskBody,
    input: &SplitInput<'_>,
    task: u64,
    position: u32,
    attempt: u32,
    base: &str,
    stamp: Option<u32>,
) -> Spec {
    let (params, SplitInput { files, index, streams }) = (&body.params, input);
    let asked = TaskParams::of(params);
    let unloaded = JobFiles::default();
    let own = body.is_fed().then(|| body.jobs.get(&position).unwrap_or(&unloaded));
    let own_files: Vec<&Value> = own.iter().flat_map(|own| &own.primary).collect();
    let job_input = match (body.slice, index, &body.split_rule) {
        _ if let Some(JobFiles { slice, .. }) = own => JobInput {
            files: &own_files,
            at: 0,
            skip: slice.skip,
            first: slice.events_before.saturating_add(1),
            events: slice.events.unwrap_or(0),
        },
        (.., Some(rule)) if body.rules == Rules::V0_5 => rule.job_without_input(position),
        (Some(slice), ..) => chain::job_input(slice, files),
        (_, Some(index), _) => index.job_input(files, position),
        (.., Some(split_rule)) => split_rule.all_of(files, position),
        _ => split::portion_of_old(params, files, position),
    };
    let streams = match own {
        Some(own) => own.streams(params),
        None => streams.iter().map(|stream| (stream.item, stream.files(position, &job_input))).collect(),
    };
    let names = Names {
        task: task.to_string(),
        serial: format!("{:06}", u64::from(position) + 1),
        source: if body.here || asked.source_url.is_empty() { base.to_owned() } else { asked.source_url.to_string() },
        library: build::library(task, params).map(|name| format!("{base}/cache/{name}")),
        job_input,
        streams,
        position,
        params,
        asked: &asked,
        rules: body.rules,
    };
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
    put("maxDiskCount", disk_of(body, &asked).into());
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
    match body.rules {
        Rules::V0_3 => released::complete(&mut made, &names, body, attempt),
        Rules::V0_4 | Rules::V0_5 => {
            current::complete(&mut made, &names, body, attempt, stamp);
            wrapper::complete(&mut made, body, names.library.as_deref());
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

/// A job's files: its inputs if the pilot must fetch them, its outputs and its log. `outputs` has the name and the
/// dataset for each item of [`written`].
fn job_files(names: &Names<'_>, outputs: impl Iterator<Item = [String; 2]>) -> Vec<Value> {
    let params = names.params;
    let mut files = fetched(primary(params), names.job_input.files);
    for (item, own) in &names.streams {
        files.extend(fetched(Some(item), own));
    }
    files.extend(written(params).zip(outputs).map(|((item, kind), name)| names.output(item, kind, name)));
    files
}

/// The items of a task's outputs and log, each with the type of its file.
fn written(params: &Params) -> impl Iterator<Item = (&Params, &'static str)> {
    let log = params.get("log").and_then(Value::as_object);
    outputs(params).map(|item| (item, "output")).chain(log.map(|log| (log, "log")))
}

/// Completes the arguments with the outputs that the wrapper need not find.
fn allow_missing(mut arguments: String, job: &Spec, is_built_in: bool) -> String {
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
fn set_apart(job: &mut Spec, body: &TaskBody, asked: &TaskParams<'_>) {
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
        rule => rule.as_ref().map_or(0, |rule| rule.events),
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
        let input = match self {
            Body::Job(_) => SplitInput::default(),
            Body::Task(body) => SplitInput::of(body),
        };
        Generator { body: self, input }
    }
}

/// Makes any number of a task's jobs, and splits its input only once.
pub struct Generator<'a> {
    pub(super) body: &'a Body,
    input: SplitInput<'a>,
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
            Body::Task(body) => {
                let attempt = attempt.saturating_add(body.earlier);
                attempt_of(body, &self.input, body.task.unwrap_or(task), body.position(index), attempt, base, stamp)
            }
        }
    }
}

#[cfg(test)]
mod tests;
