//! Decides which outputs are merged together, as PanDA does.

use super::{Finished, as_input, reads_logs};
use crate::job::body::TaskBody;
use crate::job::params::{Item, Params, TaskParams, primary};
use crate::job::select::{bytes, bytes_of};
use crate::job::spec;
use crate::job::template::middle_name::MiddleName;
use moso_queue::records::workflow::groups::Group;
use serde_json::Value;
use std::collections::HashMap;

/// Number of jobs whose outputs one job merges, if the task does not say: PanDA's default.
const JOBS: u64 = 50;
/// The size of a merged file if the task does not say, bytes: PanDA's default.
const BYTES: u64 = 5 << 30;
/// Disk for a merge job besides its files, bytes: PanDA's margin.
const WORK_BYTES: u64 = 500 << 20;

/// PanDA expects a merged file to be a fifth larger than its parts.
fn merged_bytes(parts: u64) -> u64 {
    parts.saturating_add(parts / 5)
}

/// What one merge job may read. The events and bytes are those of each merged file.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub jobs: u64,
    events: Option<u64>,
    bytes: Option<u64>,
}

impl Limits {
    pub fn of(params: &Params) -> Limits {
        let task = TaskParams::of(params);
        Limits {
            jobs: task.n_files_per_merge_job.or(task.n_max_files_per_merge_job).unwrap_or(JOBS),
            events: task.n_events_per_merge_job,
            bytes: bytes(task.n_gb_per_merge_job.0).or(task.n_files_per_merge_job.is_none().then_some(BYTES)),
        }
    }

    fn allow(&self, size: Size) -> bool {
        self.events.is_none_or(|max| size.events <= max) && self.bytes.is_none_or(|max| merged_bytes(size.bytes) <= max)
    }
}

/// What is not reported counts as 0.
#[derive(Clone, Copy, Debug, Default)]
struct Size {
    bytes: u64,
    events: u64,
}

impl Size {
    fn plus(self, more: Size) -> Size {
        Size { bytes: self.bytes.saturating_add(more.bytes), events: self.events.saturating_add(more.events) }
    }
}

/// Tells apart the jobs whose outputs must not be merged with each other.
pub struct Samples {
    /// Otherwise the input is one dataset, or a container that counts as one.
    has_datasets: bool,
    middle_name: MiddleName,
}

impl Samples {
    pub fn of(work: &Params) -> Samples {
        let has_datasets =
            primary(work).map(Item::of).is_some_and(|item| item.expand || item.dataset.contains([',', '*']));
        Samples { has_datasets, middle_name: MiddleName::parse(&TaskParams::of(work), work).unwrap_or_default() }
    }

    /// Whether the body of the work must have the files of the jobs.
    pub fn need_files(&self) -> bool {
        self.has_datasets || self.middle_name.is_set()
    }

    /// A text that is the same for all jobs of a sample.
    pub fn of_job(&self, work: &TaskBody, position: u32) -> String {
        let files = work.jobs.get(&position).map_or(&[][..], |job| &job.primary);
        let datasets = files.iter().filter(|_| self.has_datasets).filter_map(|file| file["dataset"].as_str());
        let mut datasets: Vec<_> = datasets.collect();
        datasets.dedup();
        format!("{} {}", datasets.join(","), self.middle_name.of(files.first()))
    }
}

/// What a finished job has written.
#[derive(Clone, Debug)]
pub struct Output {
    /// The number of jobs that finished before it.
    number: u32,
    position: u32,
    sample: String,
    /// For each of the task's outputs.
    files: Vec<Size>,
    log_bytes: u64,
}

impl Output {
    pub fn new(number: u32, position: u32, sample: String, (job, report): &Finished) -> Output {
        let size =
            |file: Value| Size { bytes: bytes_of(&file).unwrap_or(0), events: file["events"].as_u64().unwrap_or(0) };
        let sizes = |kind| -> Vec<Size> {
            spec::files(job, &[kind]).map(|file| as_input(file, report).map(size).unwrap_or_default()).collect()
        };
        let log_bytes = sizes("log").first().map_or(0, |log| log.bytes);
        Output { number, position, sample, files: sizes("output"), log_bytes }
    }
}

/// Divides these outputs among merge jobs, sample by sample and in the order of the jobs that have written them. `params`
/// are those of the merge step.
pub fn of(params: &Params, outputs: &[Output]) -> Vec<Group> {
    let (limits, reads_logs) = (Limits::of(params), reads_logs(&TaskParams::of(params)));
    let (mut sorted, mut firsts) = (Vec::from_iter(outputs), HashMap::new());
    sorted.sort_by_key(|output| output.position);
    for output in &sorted {
        firsts.entry(output.sample.clone()).or_insert(output.position);
    }
    sorted.sort_by_key(|output| firsts[&output.sample]);
    let (mut groups, mut rest) = (Vec::new(), &sorted[..]);
    while let [first, others @ ..] = rest {
        let (mut count, mut sizes) = (1, first.files.clone());
        for next in others {
            let sums: Vec<_> = sizes.iter().zip(&next.files).map(|(size, more)| size.plus(*more)).collect();
            if next.sample != first.sample || count as u64 >= limits.jobs || !sums.iter().all(|&sum| limits.allow(sum))
            {
                break;
            }
            (count, sizes) = (count + 1, sums);
        }
        let own;
        (own, rest) = rest.split_at(count);
        let logs = own.iter().filter(|_| reads_logs).map(|output| output.log_bytes);
        let read = sizes.iter().map(|size| size.bytes).chain(logs).fold(0, u64::saturating_add);
        let disk = read.saturating_add(merged_bytes(read)).saturating_add(WORK_BYTES);
        groups.push(Group {
            outputs: own.iter().map(|output| output.number..output.number + 1).collect(),
            writer: first.position,
            disk_mib: u32::try_from(disk.div_ceil(1 << 20)).unwrap_or(u32::MAX),
        });
    }
    groups
}
