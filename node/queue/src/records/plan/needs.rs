//! How the needs of jobs follow from their input, from their task's scouts, and from their failures.

use super::{MemoryEstimate, Plan, Sample, Then, stepped};
use crate::base::limits::WALL_TIME_S_MAX;
use crate::records::class::ClassKey;
use crate::records::job::Report;
use moso_proto::pilot::{self, error};

/// After a pilot has run out of time, the next attempt expects this percentage of the time that the job had.
const MORE_TIME_PERCENT: u64 = 150;
/// What follows a lack of memory if no rule of the task says otherwise.
const MORE_MEMORY: Then = Then::Memory { percent: 150, most_mib: 0 };
/// Below this input, what a job needs says little about a larger one, MiB.
const SCALED_FROM_MIB: u32 = 1_024;

pub(crate) fn lacked_memory(report: &Report) -> bool {
    report.errors.iter().any(|(_, code, _)| error::NO_MEMORY.contains(&code.saturating_abs()))
}

/// Rounds up by at most a sixteenth, so that tasks and jobs of similar sizes share classes.
pub(crate) fn rounded(value: u64) -> u32 {
    u32::try_from(value.div_ceil(step(value)).saturating_mul(step(value))).unwrap_or(u32::MAX)
}

fn rounded_down(value: u64) -> u32 {
    u32::try_from(value - value % step(value)).unwrap_or(u32::MAX)
}

fn step(value: u64) -> u64 {
    1 << value.checked_ilog2().unwrap_or(0).saturating_sub(4)
}

fn percent(value: u64, percent: u64) -> u64 {
    value.saturating_mul(percent) / 100
}

fn expected_s(ms: u64) -> u32 {
    rounded(ms.div_ceil(1_000)).min(WALL_TIME_S_MAX)
}

impl ClassKey {
    /// Sets cores and memory. PanDA's resource type follows them.
    pub fn resize(&mut self, cores: u32, memory_mib: u32) {
        let kind = pilot::resized_type(&self.resource_type, (self.cores, self.memory_mib), (cores, memory_mib));
        if let Some(kind) = kind {
            self.resource_type = kind.into();
        }
        (self.cores, self.memory_mib) = (cores, memory_mib);
    }
}

/// What a job asks for after a failure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct More {
    memory_mib: u32,
    expected_s: u32,
}

impl More {
    /// `None`: the same as before. `ran_ms`: how long the attempt ran.
    pub fn after(key: &ClassKey, then: Option<Then>, report: &Report, ran_ms: u64) -> Option<More> {
        // A pilot holds a job that names no memory to PanDA's default, and a short job dies before it is measured.
        let is_default = key.memory_mib == 0 && (report.memory_peak_kib == 0 || !key.resource_type.is_empty());
        let default_kib = if is_default { u64::from(pilot::MEMORY_MIB) * 1_024 * u64::from(key.cores) } else { 0 };
        let used_kib = report.memory_peak_kib.max(default_kib);
        let memory_mib = then.map_or(key.memory_mib, |then| then.memory_mib(key.memory_mib, used_kib));
        let is_late = |(source, code, _): &(Box<str>, i32, Box<str>)| {
            &**source == "pilot" && code.saturating_abs() == error::WALL_TIME
        };
        let expected_s = match key.expected_s > 0 && report.errors.iter().any(is_late) {
            true => expected_s(percent(ran_ms, MORE_TIME_PERCENT)).max(key.expected_s),
            false => key.expected_s,
        };
        ((memory_mib, expected_s) != (key.memory_mib, key.expected_s)).then_some(More { memory_mib, expected_s })
    }

    /// What a job asks for once its worker has given it back. If the worker's time was up, the job goes only to workers
    /// that stay longer, or it would begin again and again.
    pub fn after_release(key: &ClassKey, report: &Report, ran_ms: u64) -> Option<More> {
        let is_late =
            |(source, code, _): &(Box<str>, i32, Box<str>)| (&**source, *code) == ("worker", error::WALL_TIME);
        let ran_s = ran_ms / 1_000;
        if !report.errors.iter().any(is_late) || ran_s == 0 || ran_s < key.expected_s.into() {
            return None;
        }
        // Rounding up at once could rule out a worker that stays just long enough.
        let least_s = Some(rounded_down(ran_s)).filter(|least_s| *least_s > key.expected_s);
        let expected_s = least_s.unwrap_or_else(|| rounded(ran_s + 1)).min(WALL_TIME_S_MAX);
        Some(More { memory_mib: key.memory_mib, expected_s })
    }

    /// What follows the last failure of a job that runs again, if no rule of its task matches.
    pub fn by_default(report: &Report) -> Option<Then> {
        lacked_memory(report).then_some(MORE_MEMORY)
    }

    /// What a job asks for once it has outgrown a [`MemoryEstimate`]. Its memory is raised even if no rule says so,
    /// because a worker that enforces the estimate would kill it again.
    pub fn beyond_estimate(key: &ClassKey, then: Option<Then>, report: &Report, ran_ms: u64, limit_mib: u32) -> More {
        let raise = then.filter(|then| matches!(then, Then::Memory { .. })).unwrap_or(MORE_MEMORY);
        let same = More { memory_mib: key.memory_mib, expected_s: key.expected_s };
        let usual = More::after(key, Some(raise), report, ran_ms).unwrap_or(same);
        More { memory_mib: usual.memory_mib.max(limit_mib), ..usual }
    }

    pub fn apply(self, key: &mut ClassKey) {
        key.resize(key.cores, self.memory_mib);
        key.set_measured_s(self.expected_s);
    }
}

/// Compares the jobs of a task by their input.
#[derive(Clone, Copy, Debug)]
struct Scale {
    usual_mib: u32,
    /// The part of the task's disk that is not for input. `None`: inputs are not counted.
    work_mib: Option<u32>,
}

impl Scale {
    fn of(plan: &Plan, task: &ClassKey) -> Scale {
        let usual_mib = plan.policy.inputs.as_ref().map(|inputs| inputs.usual_mib);
        Scale { usual_mib: usual_mib.unwrap_or(0), work_mib: usual_mib.map(|mib| task.disk_mib.saturating_sub(mib)) }
    }

    fn input_mib(self, job: &ClassKey) -> u32 {
        self.work_mib.map_or(0, |work_mib| job.disk_mib.saturating_sub(work_mib))
    }

    /// How many times larger than usual a job is, as a fraction of at least 1.
    fn ratio(self, job: &ClassKey) -> (u64, u64) {
        let usual_mib = self.usual_mib.max(SCALED_FROM_MIB);
        (self.input_mib(job).max(usual_mib).into(), usual_mib.into())
    }
}

impl Sample {
    /// What a job of the task's usual size would have needed.
    pub(crate) fn scaled(self, plan: &Plan, task: &ClassKey, scout: &ClassKey) -> Sample {
        let (own, usual) = Scale::of(plan, task).ratio(scout);
        let scaled = |value: u64| value.saturating_mul(usual) / own;
        // Measurements can miss the peak for which an earlier attempt was killed.
        let lacked_mib = if task.memory_mib > 0 && scout.memory_mib > task.memory_mib { task.memory_mib } else { 0 };
        Sample {
            memory_kib: self.memory_kib.max(u64::from(lacked_mib) * 1_024),
            run_ms: scaled(self.run_ms),
            disk_kib: scaled(self.disk_kib),
        }
    }
}

/// What the scouts have shown about the other jobs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Learned {
    /// This and the next two are 0 if unknown.
    memory_mib: u32,
    run_ms: u64,
    disk_kib: u64,
    /// Memory that the owner has not asked for.
    default_mib: u32,
    scale: Scale,
}

impl Learned {
    pub fn of(plan: &Plan, task: &ClassKey, memory_mib: u32) -> Learned {
        // No margin is added: it could rule out every place, also those where the scouts have run.
        let most = |value: fn(&Sample) -> u64| plan.progress.samples.iter().map(value).max().unwrap_or(0);
        Learned {
            memory_mib,
            run_ms: most(|sample| sample.run_ms),
            disk_kib: most(|sample| sample.disk_kib),
            default_mib: if plan.policy.default_memory { task.memory_mib } else { 0 },
            scale: Scale::of(plan, task),
        }
    }

    /// `None`: [`apply`](Self::apply) does not lower the memory that jobs of this class may use.
    pub fn estimate(self, key: &ClassKey, has_own_limits: bool) -> Option<MemoryEstimate> {
        let is_lower = key.memory_mib == 0 || key.memory_mib == self.default_mib && self.memory_mib < key.memory_mib;
        let covers_raised = key.memory_mib == 0 && !has_own_limits;
        let estimate = MemoryEstimate { mib: self.memory_mib, limit_mib: key.memory_mib, covers_raised };
        (self.memory_mib > 0 && is_lower).then_some(estimate)
    }

    /// Sets the needs that the owner has left open.
    pub fn apply(self, key: &mut ClassKey) {
        let (own, usual) = self.scale.ratio(key);
        let scaled = |value: u64| value.saturating_mul(own) / usual;
        if self.memory_mib > 0 && [0, self.default_mib].contains(&key.memory_mib) {
            key.resize(key.cores, self.memory_mib);
        }
        if key.expected_s == 0 {
            key.set_measured_s(rounded_down(scaled(self.run_ms).div_ceil(1_000)).min(WALL_TIME_S_MAX));
        }
        if key.disk_mib == self.scale.input_mib(key) {
            key.disk_mib = key.disk_mib.saturating_add(rounded(stepped(scaled(self.disk_kib)).into()));
        }
    }

    /// What has changed for a job, as the end of a verdict.
    pub fn told(before: &ClassKey, after: &ClassKey) -> String {
        let changes = [
            (before.memory_mib, after.memory_mib, "MiB of memory"),
            (before.disk_mib, after.disk_mib, "MiB of disk"),
            (before.expected_s, after.expected_s, "s of run time"),
        ];
        let changes = changes.iter().filter(|(old, new, _)| old != new);
        let changes: Vec<String> = changes.map(|(_, new, unit)| format!("{new} {unit}")).collect();
        if changes.is_empty() { String::new() } else { format!("; the others ask for {}", changes.join(", ")) }
    }
}
