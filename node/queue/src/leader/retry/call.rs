//! What a node asks a shard's leader to rerun, and the reply.

use super::NoRemake;
use crate::Machine;
use crate::base::codec::is_default;
use crate::leader::select::Filter;
use crate::records::command::Amend;
use moso_proto::JobState;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A change of the task that goes with a rerun.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Amendment {
    pub amend: Amend,
    pub force: Force,
}

/// When a command is proposed although no job runs again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Force {
    #[default]
    Never,
    /// A task that has ended is refused.
    IfLive,
    /// A workflow that has ended goes on: it builds, merges or follows its parent again.
    Always,
}

/// Selects the ended jobs of a task to rerun.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RetryCall {
    /// A plain task, or a step.
    pub task: u64,
    /// Only these jobs; empty: all.
    pub jobs: BTreeSet<u64>,
    /// Only those in these states, apart from what `stale` and `finished` add.
    pub states: Vec<JobState>,
    /// Also the stale jobs.
    #[serde(default)]
    pub stale: bool,
    /// The cluster's own call for the stale jobs that it [owes](crate::records::remake::Revised::owed).
    #[serde(default, skip_serializing_if = "is_default")]
    pub remakes: bool,
    /// Such a call does nothing while a request [has precedence](super::Precedence).
    #[serde(default, skip_serializing_if = "is_default")]
    pub yields: bool,
    /// Also these jobs if they have finished.
    #[serde(default)]
    pub finished: BTreeSet<u64>,
    /// Only those with this exit code or error code.
    pub error: Option<i32>,
    /// Only those that ended at these times, Unix ms.
    pub ended_ms: Range<u64>,
    pub attempts: u32,
    pub actor: String,
    pub dry_run: bool,
    /// Position at which an array is continued.
    pub from: u32,
    /// Only those that meet its [conditions](Filter::ended_job).
    #[serde(default, skip_serializing_if = "is_default")]
    pub only: Filter,
    /// In a deletion: also the jobs that cannot be written to the history.
    #[serde(default)]
    pub overrides_history: bool,
}

impl RetryCall {
    /// The call that reruns the stale jobs of a step, if they are due.
    pub fn remake(step: u64) -> RetryCall {
        RetryCall { task: step, remakes: true, ended_ms: 0..u64::MAX, actor: "moso".into(), ..RetryCall::default() }
    }
}

/// What one step has done.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RetryReply {
    /// Jobs that are rerun, or would be in a dry run.
    pub jobs: Vec<u64>,
    /// Jobs that are not rerun, because jobs on which they depend have failed.
    pub blocked: Vec<u64>,
    /// Jobs whose bodies are no longer kept.
    pub gone: BTreeSet<u64>,
    /// Time of the step, Unix ms. This call does not cover jobs that end later.
    pub now_ms: u64,
    /// Position at which to continue; `None`: the task is done.
    pub next: Option<u32>,
    /// In a dry run, what `jobs` had when they ended.
    pub priorities: Priorities,
    /// Finished jobs that cannot run again.
    #[serde(default)]
    pub refused: Option<(NoRemake, Vec<u64>)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StepPriorities {
    pub own: i32,
    /// The step's own priority together with those of its live jobs.
    pub jobs: Priorities,
}

/// The highest priority of some jobs in each of their shares.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Priorities(pub BTreeMap<u32, i32>);

impl Priorities {
    pub fn of_live_jobs(machine: &Machine, step: u64) -> Priorities {
        let last = step + machine.task(step).map_or(0, |task| u64::from(task.jobs));
        let mut all = Priorities::default();
        for job in machine.jobs().from(step + 1).take_while(|job| job.seq <= last) {
            all.add(machine.classes().get(job.class).key.share, job.priority);
        }
        all
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, share: u32, priority: i32) {
        let highest = self.0.entry(share).or_insert(priority);
        *highest = priority.max(*highest);
    }
}
