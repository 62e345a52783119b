//! What the jobs of a client's task need: from its parameters, its input, and the cluster's defaults.

use crate::job::body::TaskBody;
use crate::job::generate::{self, destination};
use crate::job::input::rule::events_per_job;
use crate::job::params::{CpuTimeUnit, TaskParams, name_of};
use crate::job::select::bytes_of;
use moso_proto::v1::Needs;
use moso_proto::{pilot, setting};
use moso_queue::base::codec::cut;
use moso_queue::base::limits::{NAME_BYTES_MAX, WALL_TIME_S_MAX};
use moso_queue::meta::MetaView;
use moso_queue::records::plan::feed::Largest;
use moso_queue::records::site_needs::SiteNeed;
use serde_json::Value;

/// Disk for the output of a job with input if the task does not say, bytes: PanDA's minimum.
const OUTPUT_BYTES: u64 = 512 << 20;
/// The part of its cores that a job uses if the task does not say, percent: PanDA's default.
const CPU_EFFICIENCY: f64 = 90.0;
/// The time that a job needs besides its events if the task does not say, s: PanDA's defaults, in general and for a user's
/// own command.
const BASE_S: u32 = 600;
const COMMAND_BASE_S: u32 = 60;

/// What holds for a task that does not say otherwise.
#[derive(Clone, Copy, Debug)]
pub struct Defaults {
    pub scouts: u32,
    /// For each core.
    pub memory_mib: u32,
    pub attempts: u32,
    /// Of a job.
    pub input_bytes: u64,
    /// HS06 of a core.
    pub core_power: u32,
}

impl Defaults {
    pub fn of(view: &MetaView) -> Defaults {
        Defaults::by(|schema| view.setting(schema))
    }

    fn by(value: impl Fn(&setting::Schema) -> u64) -> Defaults {
        let small = |schema| u32::try_from(value(schema)).unwrap_or(u32::MAX);
        Defaults {
            scouts: small(&setting::PANDA_SCOUTS),
            memory_mib: small(&setting::PANDA_MEMORY_MIB),
            attempts: small(&setting::PANDA_ATTEMPTS),
            input_bytes: value(&setting::PANDA_INPUT_MIB) << 20,
            core_power: small(&setting::PANDA_CORE_POWER),
        }
    }

    /// Memory for each job, MiB.
    pub fn memory_mib(&self, task: &TaskParams<'_>) -> u32 {
        task.requested_memory_mib().unwrap_or(self.memory_mib.saturating_mul(task.cores()))
    }
}

impl Default for Defaults {
    fn default() -> Self {
        Defaults::by(|schema| schema.default)
    }
}

/// What each job of a step needs. The disk is without the input, which the cluster adds.
pub fn of(body: &TaskBody, defaults: &Defaults) -> Needs {
    let task = TaskParams::of(&body.params);
    let (cores, memory_mib) = (task.cores(), defaults.memory_mib(&task));
    // maxWalltime is only an upper bound, which each site lowers to its own, so it must not keep the job from any.
    let is_bound = body.foreign.is_none() && task.max_walltime.is_some();
    Needs {
        cores,
        memory_mib,
        disk_mib: generate::disk_mib(body),
        wall_time_s: if is_bound { 0 } else { task.wall_time_s() },
        expected_s: expected_s(body, &task, defaults).min(if is_bound { task.wall_time_s() } else { u32::MAX }),
        tags: site_tags(body, defaults),
        resource_type: pilot::resource_type(cores, memory_mib).into(),
    }
}

/// The tags for what the jobs require of a site.
pub fn site_tags(body: &TaskBody, defaults: &Defaults) -> Vec<String> {
    if body.foreign.is_some() {
        return Vec::new();
    }
    let task = TaskParams::of(&body.params);
    // These are the groups of processing types that the policies of PanDA's sites name.
    let work = match &*task.processing_type {
        kind @ ("evgen" | "simul" | "reprocessing" | "mcore" | "group" | "deriv" | "pile" | "merge") => kind,
        "prod_test" | "validation" | "ptest" | "rc_test" | "rc_test2" | "rc_alrb" => "test",
        _ => "others",
    };
    let network = Some(&*task.ip_connectivity.0).filter(|text| !text.is_empty()).map(SiteNeed::Network);
    let speed =
        task.cpu_time.map(|_| [SiteNeed::CorePower(defaults.core_power), SiteNeed::BaseTime(base_s(body, &task))]);
    let destinations = destination::used(&body.params);
    let own = [SiteNeed::Work(work), SiteNeed::Processing(&task.processing_type)].into_iter().chain(network);
    let own = own.chain(speed.into_iter().flatten()).chain(destinations.iter().map(|to| SiteNeed::Destination(to)));
    let tag = |need: SiteNeed<'_>| cut(&need.to_string(), NAME_BYTES_MAX).replace(char::is_control, "");
    own.map(tag).chain(body.site_needs.iter().cloned()).collect()
}

/// The needs that new parameters change. For the others, what scouts and earlier attempts have shown still holds.
pub fn changed(before: &TaskBody, after: &TaskBody, defaults: &Defaults) -> Option<Needs> {
    let (old, new) = (of(before, defaults), of(after, defaults));
    let changed = |old: u32, new: u32| if old == new { 0 } else { new };
    let says_memory = |body: &TaskBody| TaskParams::of(&body.params).requested_memory_mib().is_some();
    let is_said_now = says_memory(after) && !says_memory(before);
    let needs = Needs {
        cores: changed(old.cores, new.cores),
        memory_mib: if is_said_now { new.memory_mib } else { changed(old.memory_mib, new.memory_mib) },
        disk_mib: match changed(old.disk_mib, new.disk_mib) {
            0 => 0,
            mib => mib.saturating_add(largest(after).input_mib),
        },
        // A limit cannot be removed from a task, so a new maxWalltime must replace it.
        wall_time_s: if old.wall_time_s > 0 {
            changed(old.wall_time_s, TaskParams::of(&after.params).wall_time_s())
        } else {
            new.wall_time_s
        },
        tags: if (&old.tags, old.expected_s) == (&new.tags, new.expected_s) { Vec::new() } else { new.tags },
        expected_s: changed(old.expected_s, new.expected_s),
        ..Needs::default()
    };
    (needs != Needs::default()).then_some(needs)
}

fn largest(body: &TaskBody) -> Largest {
    body.foreign.as_ref().map_or(body.largest, |rules| rules.largest(body))
}

/// The part of a job's run time that does not depend on the speed of its cores, s.
fn base_s(body: &TaskBody, task: &TaskParams<'_>) -> u32 {
    let is_command =
        task.trans_path.is_empty() && !task.processing_type.split('-').any(|part| matches!(part, "athena" | "cont"));
    let default = match is_command {
        // Its stored estimate has no such part.
        _ if body.foreign.is_some() => 0,
        true => COMMAND_BASE_S,
        false => BASE_S,
    };
    task.base_walltime.0.map_or(default, |seconds| (seconds.ceil() as u32).min(WALL_TIME_S_MAX))
}

/// The run time of the job with the most events, by PanDA's formula, s. 0: unknown.
fn expected_s(body: &TaskBody, task: &TaskParams<'_>, defaults: &Defaults) -> u32 {
    let Some(cpu_time) = task.cpu_time else { return 0 };
    let efficiency = task.cpu_efficiency.0.unwrap_or(CPU_EFFICIENCY) / 100.0;
    if efficiency == 0.0 {
        return base_s(body, task);
    }
    let events = match &body.split_rule {
        Some(rule) => rule.job_without_input(0).events,
        None if body.is_fed() && body.largest.events == 0 => events_per_job(&body.params, task),
        None => largest(body).events,
    };
    if events == 0 {
        return 0;
    }
    let unit = if task.cpu_time_unit == CpuTimeUnit::Milliseconds { 0.001 } else { 1.0 };
    let power = f64::from(task.cores()) * f64::from(defaults.core_power) * efficiency;
    let seconds = cpu_time * unit * events as f64 / power + f64::from(base_s(body, task));
    (seconds.ceil() as u32).min(WALL_TIME_S_MAX)
}

/// The disk that is added to the input of each job.
pub fn output_bytes(body: &TaskBody) -> u64 {
    if generate::disk_mib(body) == 0 { OUTPUT_BYTES } else { 0 }
}

/// Tells the owner about jobs that may have too much input for most pilots, given that of the largest job, and
/// the largest file.
pub fn size_note(largest_mib: u32, defaults: &Defaults, file: impl FnOnce() -> Option<Value>) -> Option<String> {
    let limit_mib = defaults.input_bytes >> 20;
    if limit_mib == 0 || u64::from(largest_mib) <= limit_mib + (OUTPUT_BYTES >> 20) {
        return None;
    }
    let file = file().filter(|file| bytes_of(file) > Some(defaults.input_bytes));
    let why = match &file {
        Some(file) => format!("the file {} alone is larger than this limit", name_of(file)),
        None => "if no such pilot arrives, use fewer files per job".to_owned(),
    };
    Some(format!(
        "the largest job needs {largest_mib} MiB of disk for its input and will wait for a pilot with that much \
         space. The usual limit is {limit_mib} MiB: {why}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::spec::Role;
    use serde_json::json;

    fn body(params: &Value) -> TaskBody {
        crate::job::input::tests::accepted(params.as_object().unwrap().clone()).unwrap().0
    }

    #[test]
    fn run_time_is_computed_as_in_panda() {
        // Expected: 90 HS06 s for each of 1,000 events, on cores of 10 HS06 that are used to 90 %.
        for (more, expected_s) in [
            (json!({}), 10_060),
            (json!({"transPath": "run"}), 10_600),
            (json!({"processingType": "panda-client-2-jedi-athena"}), 10_600),
            (json!({"baseWalltime": 0}), 10_000),
            (json!({"cpuEfficiency": 0, "baseWalltime": 500}), 500),
            (json!({"coreCount": 4, "baseWalltime": 600}), 3_100),
            (json!({"cpuEfficiency": "50", "cpuTimeUnit": "mHS06sPerEventFixed"}), 78),
            (json!({"cpuTime": 0, "baseWalltime": 600}), 0),
            (json!({"pfnList": ["a"], "nEvents": null, "nEventsPerJob": null}), 0),
            (json!({"pfnList": ["a^10", "b^80"], "nFilesPerJob": 2, "nEvents": null, "nEventsPerJob": null}), 960),
        ] {
            let mut params = json!({"cpuTime": 90, "nEvents": 2_500, "nEventsPerJob": 1_000});
            params.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            assert_eq!(of(&body(&params), &Defaults::default()).expected_s, expected_s, "{more}");
        }
    }

    #[test]
    fn each_step_names_the_destinations_that_it_writes_to() {
        let output = json!({"param_type": "output", "value": "out.${SN}", "dataset": "mc.out", "destination": "FAR"});
        let log = json!({"value": "log.${SN}", "dataset": "mc.log"});
        let params = json!({"nJobs": 2, "destination": "HOME", "log": log, "jobParameters": [output], "mergeOutput": true,
            "mergeSpec": {"jobParameters": "-r ."}, "buildSpec": {"archiveName": "a", "jobParameters": "-i ${IN}"}});
        for (role, expected) in [(Role::Build, "HOME"), (Role::Work, "FAR HOME"), (Role::Merge, "FAR HOME")] {
            let tags = site_tags(&body(&params).of_step(role), &Defaults::default());
            assert_eq!(Vec::from_iter(tags.iter().filter_map(|tag| tag.strip_prefix("panda:to="))).join(" "), expected);
        }
    }
}
