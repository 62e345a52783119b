//! When the jobs of a task may run, and what follows when one fails.
//!
//! A task can wait for other tasks, in any shard. It can then run a few jobs first, its *scouts*: if they succeed, the
//! others follow and ask for what the scouts needed; if not, the others are closed. The shard's leader
//! decides this outside the log, and the log records each [`Step`].
//!
//! Later the number of jobs that have finished and failed decides, as the machine counts them: the others are held
//! after too many failures, and closed once as many have finished as the owner wants.

mod dropped;
pub mod feed;
mod input_sizes;
mod names;
pub(crate) mod needs;
mod policy;
mod progress;
mod rank;
mod waste;

use crate::base::codec::{Get, Put};
use crate::base::error::Error;
use crate::base::tagged::{Section, Tagged, distinct};
use crate::records::job::{Job, Reason, Report};
use crate::records::rest_end::RestEnd;
use feed::SourceState;
use moso_proto::rules::FaultThen;
use moso_proto::state::STATES;
use moso_proto::{JobState, TaskState};

pub use dropped::Dropped;
pub use input_sizes::InputSizes;
pub use names::NameSeries;
pub use policy::{Pause, TaskPolicy};
pub use progress::{MemoryEstimate, Sample, Stage, TaskProgress};
pub use rank::Rank;
pub use waste::{CpuUse, WasteLimits};

/// Maximum number of tasks for which one task can wait. The leader polls the state of each.
pub const AFTER_MAX: usize = 100;
/// Maximum number of scouts of a task. Each leaves a sample in the task's record.
pub const SCOUTS_MAX: u32 = 100;
/// Default for the minimum number of ended jobs before failures can pause a task. A few may fail by chance.
pub const PAUSE_AFTER: u32 = 20;
/// Maximum number of times that a task can be extended after array jobs were closed without a record. Each time adds an
/// item to [`TaskProgress::ended`].
pub const ENDED_MAX: usize = 100;
/// Maximum number of rules of a task. Each failure is compared with every rule.
pub const RULES_MAX: usize = 20;
/// The other jobs ask for the memory that sufficed for this percentage of the scouts, as in PanDA.
const MEMORY_RANK_PERCENT: usize = 75;
/// This percentage is added to it, as in PanDA.
const MEMORY_MARGIN_PERCENT: u64 = 10;
/// Learned memory is a multiple of this, MiB. Otherwise each task would have classes of its own.
const MEMORY_STEP_MIB: u64 = 64;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub policy: TaskPolicy,
    pub progress: TaskProgress,
}

/// What follows when an attempt fails in a certain way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// Exit code or error code; `None`: any.
    pub code: Option<i32>,
    /// Part of an error's text, in any letter case; empty: any.
    pub text: Box<str>,
    pub then: Then,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Then {
    /// The job fails and is not retried.
    Stop,
    /// The attempt does not count.
    Free,
    /// The next attempt gets this percentage of the memory that the last one asked for, or used if that is more.
    Memory { percent: u32, most_mib: u32 },
    /// The next attempt runs at another queue, if one can take the job.
    Elsewhere,
}

/// A decision of the shard's leader.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// These tasks have ended as wanted, and are no longer awaited. Only stored entries have this step.
    Met(Vec<u64>),
    /// Of all the awaited tasks, exactly these are now in a state that satisfies the dependency.
    Seen(Vec<u64>),
    /// All jobs may run, with this much memory unless the owner said how much; 0: unknown.
    Go { memory_mib: u32, verdict: Box<str> },
    /// The jobs after the scouts are closed.
    Stop { verdict: Box<str> },
}

impl Tagged for Plan {
    const TAGS: u128 = distinct(&[TaskPolicy::TAGS, TaskProgress::TAGS]);

    fn put_fields(&self, section: &mut Section) {
        self.policy.put_fields(section);
        self.progress.put_fields(section);
    }

    fn take_fields(&mut self, section: &mut Section) -> Result<(), Error> {
        self.policy.take_fields(section)?;
        self.progress.take_fields(section)
    }
}

impl From<TaskPolicy> for Plan {
    fn from(policy: TaskPolicy) -> Self {
        Plan { policy, progress: TaskProgress::default() }
    }
}

impl Sample {
    pub(crate) fn of(job: &Job, report: &Report, now_ms: u64) -> Self {
        Sample { memory_kib: report.memory_peak_kib, run_ms: job.ran_ms(now_ms), disk_kib: report.disk_peak_kib }
    }
}

impl Plan {
    /// The plan of a task whose jobs may all run.
    pub fn open() -> Plan {
        Plan { policy: TaskPolicy::default(), progress: TaskProgress { stage: Stage::Open, ..TaskProgress::default() } }
    }

    /// Why the job at this position may not run yet.
    pub fn closed(&self, position: u32) -> Option<Reason> {
        match self.progress.stage {
            Stage::After => Some(Reason::AfterTasks),
            Stage::Blocked => Some(Reason::EarlierStep),
            Stage::Scouts if position >= self.policy.scouts => Some(Reason::Scouts),
            _ => self.progress.revised.as_ref().filter(|revised| revised.awaits_build).map(|_| Reason::EarlierStep),
        }
    }

    /// The state of a task whose jobs have not all ended.
    pub fn state(&self) -> Option<TaskState> {
        match self.progress.stage {
            Stage::After | Stage::Blocked => Some(TaskState::Pending),
            Stage::Scouts => Some(TaskState::Scouting),
            Stage::Paused => Some(TaskState::Paused),
            Stage::Open | Stage::Stopped | Stage::Reached => None,
        }
    }

    /// Whether its source has yet to deliver files, so that the number of its jobs is not final.
    pub fn expects_input(&self) -> bool {
        self.progress
            .feed
            .as_ref()
            .is_some_and(|feed| matches!(feed.source, SourceState::Open | SourceState::Incomplete))
    }

    /// Why the task must pause after its scouts, whose class this was.
    pub(crate) fn waste(&self, class: &crate::ClassKey) -> Option<String> {
        let limits = self.policy.waste?;
        let mut used: Vec<u64> = self.progress.samples.iter().map(|sample| sample.memory_kib / 1_024).collect();
        used.sort_unstable();
        limits.verdict(self.progress.scout_cpu, class.cores, class.memory_mib, *used.get(used.len() / 2)?)
    }

    /// Whether this number of finished jobs reaches the goal.
    pub fn is_reached(&self, jobs: u32, finished: u32) -> bool {
        self.meets(self.policy.goal, jobs, finished)
    }

    pub(crate) fn meets(&self, goal: u32, jobs: u32, finished: u32) -> bool {
        // Other jobs count on an output that is being remade, so its job must neither be closed nor be left failed.
        reaches(finished, jobs, goal)
            && !self.expects_input()
            && self.progress.remake.as_ref().is_none_or(|remake| remake.unfinished.is_empty())
    }

    /// The stage that follows from the numbers of jobs by state, and why.
    pub fn next(&self, jobs: u32, counts: &[u32; STATES]) -> Option<(Stage, String)> {
        let (finished, failed) = (counts[JobState::Finished as usize], counts[JobState::Failed as usize]);
        if !matches!(self.progress.stage, Stage::Reached | Stage::Blocked)
            && finished < jobs
            && self.is_reached(jobs, finished)
        {
            return Some((Stage::Reached, format!("{finished} of its {jobs} jobs have finished, which was its goal")));
        }
        let (Pause { permille, after }, before) = (self.policy.pause, self.progress.uncounted);
        let (finished, failed) = (finished.saturating_sub(before.0), failed.saturating_sub(before.1));
        let live = counts[..JobState::Finished as usize].iter().any(|&jobs| jobs > 0);
        let pauses = self.progress.stage == Stage::Open && live && failed > 0 && finished + failed >= after;
        // After many successes, the fraction reacts late. But short runs of failures happen by chance in large tasks.
        let is_long_run = self.progress.failed_in_a_row >= after.max(PAUSE_AFTER);
        let which = if pauses && reaches(failed, finished + failed, permille) {
            format!("{failed} of {}", finished + failed)
        } else if pauses && is_long_run && is_unlikely(self.progress.failed_in_a_row, permille) {
            format!("the last {}", self.progress.failed_in_a_row)
        } else {
            return None;
        };
        Some((Stage::Paused, format!("{which} jobs have failed, so the others are held")))
    }

    /// Counts a failed attempt of a job in a pool, and returns whether the task must pause. Such retries may wait long for
    /// another queue, so every job could fail once before any has ended.
    pub(crate) fn count_retry(&mut self, max_attempts: u32, running: u32) -> bool {
        self.progress.retried_in_a_row = self.progress.retried_in_a_row.saturating_add(1);
        let jobs = self.progress.retried_in_a_row / max_attempts.max(1);
        // Of many jobs that start together, some fail long before any can finish.
        jobs >= self.policy.pause.after.max(PAUSE_AFTER).max(running) && is_unlikely(jobs, self.policy.pause.permille)
    }

    /// Updates [`TaskProgress::failed_in_a_row`] for a job that has ended in this state.
    pub(crate) fn count_end(&mut self, state: JobState) {
        match state {
            JobState::Finished => (self.progress.failed_in_a_row, self.progress.retried_in_a_row) = (0, 0),
            JobState::Failed if self.policy.pause.permille > 0 => {
                self.progress.failed_in_a_row = self.progress.failed_in_a_row.saturating_add(1)
            }
            _ => {}
        }
    }

    /// Decides on the other jobs, while `live` scouts have not ended. `None`: it is too early to tell.
    pub fn judge(&self, live: u32) -> Option<Step> {
        let (scouts, finished) = (self.policy.scouts, self.progress.samples.len() as u32);
        let failed = scouts.saturating_sub(live + finished);
        if finished >= self.policy.scout_quorum.map_or(scouts.div_ceil(2), |quorum| scouts.min(quorum.get().into())) {
            let memory_mib = memory_mib(&self.progress.samples);
            let longest_s = self.progress.samples.iter().map(|sample| sample.run_ms).max().unwrap_or(0).div_ceil(1_000);
            let mut verdict = format!("{finished} of its {scouts} first jobs finished, within {longest_s} s");
            if memory_mib > 0 {
                verdict += &format!(" and {memory_mib} MiB");
            }
            return Some(Step::Go { memory_mib, verdict: verdict.into() });
        }
        let verdict = || format!("{failed} of its {scouts} first jobs failed, so the others were closed").into();
        (live == 0).then(|| Step::Stop { verdict: verdict() })
    }

    /// Estimated memory, bytes. Does not change.
    pub fn memory_bytes(&self) -> usize {
        let texts: usize = self.policy.rules.iter().map(|rule| rule.text.len() + size_of::<Rule>()).sum();
        size_of::<Plan>()
            + self.policy.scouts as usize * size_of::<Sample>()
            + self.progress.ended.len() * size_of::<(u32, RestEnd)>()
            + self.progress.near.as_ref().map_or(0, |near| near.memory_bytes())
            + texts
    }
}

/// Whether `part` is at least `permille` thousandths of `all`. Always false for 0.
fn reaches(part: u32, all: u32, permille: u32) -> bool {
    permille > 0 && u64::from(part) * 1_000 >= u64::from(all) * u64::from(permille)
}

/// Whether this many failures in a row have a chance below one in a million, if `permille` thousandths of the jobs
/// fail at random.
fn is_unlikely(failures: u32, permille: u32) -> bool {
    const CERTAIN: u64 = 1_000_000_000_000_000;
    let mut chance = CERTAIN;
    permille < 1_000
        && (0..failures).any(|_| {
            chance = chance * u64::from(permille) / 1_000;
            chance < CERTAIN / 1_000_000
        })
}

/// Memory for the jobs after the scouts, by PanDA's formula.
fn memory_mib(samples: &[Sample]) -> u32 {
    let mut used: Vec<u64> = samples.iter().map(|sample| sample.memory_kib).filter(|&kib| kib > 0).collect();
    used.sort_unstable();
    let Some(&kib) = used.get((used.len() * MEMORY_RANK_PERCENT).div_ceil(100).saturating_sub(1)) else { return 0 };
    stepped(kib.saturating_mul(100 + MEMORY_MARGIN_PERCENT) / 100)
}

fn stepped(kib: u64) -> u32 {
    u32::try_from(kib.div_ceil(1024 * MEMORY_STEP_MIB) * MEMORY_STEP_MIB).unwrap_or(u32::MAX)
}

impl Rule {
    fn matches(&self, report: &Report) -> bool {
        let coded = |code: i32| self.code.is_none_or(|wanted| wanted == code);
        let said = |text: &str| text.to_lowercase().contains(&self.text.to_lowercase());
        let error = report.errors.iter().any(|(_, code, text)| coded(*code) && said(text));
        error || self.text.is_empty() && coded(report.exit_code)
    }

    /// The first rule that matches a failure.
    pub fn find(rules: &[Rule], report: &Report) -> Option<Then> {
        rules.iter().find(|rule| rule.matches(report)).map(|rule| rule.then)
    }
}

impl From<FaultThen> for Then {
    fn from(then: FaultThen) -> Self {
        match then {
            FaultThen::Stop => Then::Stop,
            FaultThen::Free => Then::Free,
            FaultThen::Memory { percent, most_mib } => Then::Memory { percent, most_mib },
            FaultThen::Elsewhere => Then::Elsewhere,
        }
    }
}

impl Then {
    /// Memory for the next attempt of a job that asked for `asked_mib`; 0: any.
    pub fn memory_mib(self, asked_mib: u32, used_kib: u64) -> u32 {
        let Then::Memory { percent, most_mib } = self else { return asked_mib };
        let base_kib = used_kib.max(u64::from(asked_mib) * 1024);
        let most_mib = if most_mib == 0 { u32::MAX } else { most_mib };
        stepped(base_kib.saturating_mul(percent.into()) / 100).min(most_mib).max(asked_mib)
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        let (kind, percent, most_mib) = match self {
            Then::Stop => (1, 0, 0),
            Then::Free => (2, 0, 0),
            Then::Memory { percent, most_mib } => (3, percent, most_mib),
            Then::Elsewhere => (4, 0, 0),
        };
        out.put_u8(kind);
        out.put_u32(percent);
        out.put_u32(most_mib);
    }

    pub fn decode(get: &mut Get) -> Result<Then, Error> {
        match (get.u8()?, get.u32()?, get.u32()?) {
            (1, 0, 0) => Ok(Then::Stop),
            (2, 0, 0) => Ok(Then::Free),
            (3, percent, most_mib) => Ok(Then::Memory { percent, most_mib }),
            (4, 0, 0) => Ok(Then::Elsewhere),
            _ => Err(get.damaged()),
        }
    }
}

impl Step {
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Step::Met(tasks) | Step::Seen(tasks) => {
                out.put_u8(if matches!(self, Step::Met(_)) { 1 } else { 4 });
                out.put_u32(tasks.len() as u32);
                tasks.iter().for_each(|&task| out.put_u64(task));
            }
            Step::Go { memory_mib, verdict } => {
                out.put_u8(2);
                out.put_u32(*memory_mib);
                out.put_str(verdict);
            }
            Step::Stop { verdict } => {
                out.put_u8(3);
                out.put_str(verdict);
            }
        }
    }

    pub fn decode(get: &mut Get) -> Result<Step, Error> {
        Ok(match get.u8()? {
            1 => Step::Met((0..get.count(8)?).map(|_| get.u64()).collect::<Result<_, _>>()?),
            2 => Step::Go { memory_mib: get.u32()?, verdict: get.str()? },
            3 => Step::Stop { verdict: get.str()? },
            4 => Step::Seen((0..get.count(8)?).map(|_| get.u64()).collect::<Result<_, _>>()?),
            _ => return Err(get.damaged()),
        })
    }
}

#[cfg(test)]
mod tests;
