//! The commands for workflows and notifications.

use super::Submit;
use crate::base::tagged::tagged_fields;
use crate::records::class::ClassKey;
use crate::records::dropped::Dropping;
use crate::records::near::Run;
use crate::records::notice::Notices;
use crate::records::plan::InputSizes;
use crate::records::plan::feed::Fed;
use crate::records::ranges::Ranges;
use crate::records::remake::Remade;
use crate::records::rows::PendingOutputs;
use crate::records::setting::TaskSetting;
use crate::records::workflow::groups::Grouped;
use crate::records::workflow::slices::Sliced;
use crate::records::workflow::{Outputs, Reopened, Workflow};
use bytes::Bytes;
use moso_proto::TaskState;
use moso_proto::step::Role;
use serde::{Deserialize, Serialize};

/// Creates a workflow with all its steps.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SubmitWorkflow {
    /// An array. Its id and content recognise a repeat. With a parent, `array` is only the expected number of jobs.
    pub work: Submit,
    pub build: Option<Submit>,
    pub merge: Option<Submit>,
    pub watch: Option<Submit>,
    pub close: Option<Submit>,
    pub options: WorkflowOptions,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WorkflowOptions {
    pub key: Box<str>,
    /// If the key must be unique: [`Machine::next_seq`](crate::Machine::next_seq) before the leader looked for it.
    pub unique_below: Option<u64>,
    pub note: Box<str>,
    pub files: Vec<Box<str>>,
    pub notify: Vec<Box<str>>,
    pub merge: MergeOptions,
    /// The pause between two jobs of the watch, s.
    pub watch_s: u32,
    pub parent: Option<ParentOptions>,
    /// Whether outputs are [registered](crate::records::workflow::Registration).
    pub registers: bool,
    /// Maximum number of the owner's workflows in this shard.
    pub quota: u64,
    pub input: Input,
    /// The work gets numbers for at least this many jobs.
    pub grows_to: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MergeOptions {
    /// How many outputs one job reads; 0: all.
    pub batch: u32,
    /// Whether to merge even if the work has not succeeded.
    pub partial: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ParentOptions {
    /// The parent's ID.
    pub task: u64,
    /// How many of its outputs one job reads; 0: all.
    pub batch: u32,
    /// Whether it may end without success.
    pub any_end: bool,
}

/// Where the input of a workflow's work is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Input {
    /// What its jobs prefer, from the first on.
    pub near: Vec<Run>,
    /// The storage of its [`Transfer`](crate::records::near::Transfer); empty: it has none.
    pub brought_to: Box<str>,
    /// The jobs that wait for it, as in the transfer.
    pub brought: Vec<(u32, u32)>,
}

/// Changes a task's jobs, including those that it gets later.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Amend {
    pub steps: Vec<StepChange>,
    /// Replace those of a workflow, as does `note`.
    pub files: Option<Vec<Box<str>>>,
    pub note: Option<Box<str>>,
    /// Refused unless the work has the body with this [fingerprint](crate::records::workflow::fingerprint), or the new one.
    pub replaces: Option<u64>,
    /// The job of the watch step that extends the task, and its attempt. Refused unless it holds the lease.
    pub by_watch: Option<(u64, u32)>,
    /// The watch looks once more, and ends.
    pub ends_watch: bool,
    /// A follower reads what its parent writes after its end. Unlike a retry, this forgives nothing.
    pub follows_on: bool,
    /// Of the jobs that an extension adds.
    pub inputs: Option<InputSizes>,
    /// What the jobs of an extension prefer.
    pub near: Vec<Run>,
    /// The steps whose new body has another type.
    #[serde(default)]
    pub body_types: Vec<(Role, Box<str>)>,
    /// Positions of the work jobs that become stale. Without a `revision`, only if this changes the work's body.
    #[serde(default)]
    pub outdated: Ranges,
    /// An extension is refused unless the task has ended with this many finished work jobs. That protects one that
    /// hands the input of unfinished jobs to new ones from a concurrent retry.
    #[serde(default)]
    pub if_ended_with: Option<u32>,
    /// Identifies a request for another build, so that a repeat adds none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build_request: Option<u64>,
    /// For an extension of a task with a feed, the command that takes the place of adding jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fed: Option<Box<Fed>>,
    /// The steps that get other [requirements for sites](crate::records::site_needs).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub site_needs: Vec<(Role, Vec<String>)>,
    /// For an extension of an ended task. Its new jobs are then closed, and wait for a retry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropping: Option<Box<Dropping>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
}

/// Puts a command under the rule for results: the cluster remakes the jobs that it makes stale, no job starts with code
/// that it replaces, and a goal that was reached still counts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Revision {
    /// Identifies a request that may take several commands, of which only the first makes jobs stale; 0: none.
    pub request: u64,
    /// The work gets another version of its command, build, uploads or environment.
    pub has_new_code: bool,
    /// The merge gets another command.
    pub merges_again: bool,
    /// Set if the cluster itself reruns stale jobs: the positions that it no longer owes afterwards.
    pub settled: Option<Ranges>,
}

tagged_fields!(Amend {
    fixed: [
        steps,
        files,
        note,
        replaces,
        by_watch,
        ends_watch,
        follows_on,
        inputs,
        near,
        body_types,
        outdated,
        if_ended_with
    ],
    tagged: [1 => build_request, 2 => fed, 3 => site_needs, 4 => dropping, 5 => revision],
});

/// Empty texts and zeros change nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StepChange {
    /// `None`: the work.
    pub role: Option<Role>,
    pub body: Bytes,
    pub queue: u32,
    pub share: Option<u32>,
    pub group: Option<Box<str>>,
    pub label: Box<str>,
    pub priority: Option<i32>,
    pub cores: u32,
    pub memory_mib: u32,
    pub disk_mib: u32,
    pub wall_time_s: u32,
    pub expected_s: u32,
    pub resource_type: Box<str>,
    /// A build step whose jobs have all finished gets another one.
    pub again: bool,
    /// The size of a merge step's further batches.
    pub batch: u32,
}

impl StepChange {
    pub fn role(&self) -> Role {
        self.role.unwrap_or(Role::Work)
    }

    /// Sets share, group, label and needs.
    pub(crate) fn apply(&self, key: &mut ClassKey) {
        key.share = self.share.unwrap_or(key.share);
        let or = |new: u32, old: u32| if new > 0 { new } else { old };
        key.resize(or(self.cores, key.cores), or(self.memory_mib, key.memory_mib));
        for (old, new) in [
            (&mut key.expected_s, self.expected_s),
            (&mut key.disk_mib, self.disk_mib),
            (&mut key.wall_time_s, self.wall_time_s),
        ] {
            *old = or(new, *old);
        }
        if let Some(group) = &self.group {
            key.group = (**group).into();
        }
        if !self.label.is_empty() {
            key.label = (*self.label).into();
        }
        if !self.resource_type.is_empty() {
            key.resource_type = (*self.resource_type).into();
        }
    }
}

/// Records the result of work that a leader has done outside the log. `round` is as in [`RetryCommand`](super::RetryCommand).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Update {
    /// A workflow's parent has come this far. `None`: it [was set back](crate::records::workflow::Parent::is_set_back).
    Parent { task: u64, seen: Option<Outputs> },
    /// Outputs are registered, as in [`Registration`](crate::records::workflow::Registration).
    Registered { task: u64, jobs: [u32; 3], closed: bool, error: Box<str>, refused: Box<str> },
    /// Deletes the rows of workflows that ended long ago, each at this time.
    Forget { round: u64, ended: Vec<(Workflow, u64)> },
    /// Adds targets of notifications, after removing all if `stop`.
    Notify { round: u64, task: u64, stored: Option<Notices>, ended: Option<EndedAs>, stop: bool, add: Vec<Box<str>> },
    /// A notification was sent. `is_final`: it has arrived, or was refused for good.
    Notified { task: u64, address: Box<str>, event: u32, state: TaskState, is_final: bool, error: Box<str> },
    /// No job of a task has run for long, and its targets must be told.
    Stalled { task: u64 },
    /// Input has come this far, as in [`Transfer`](crate::records::near::Transfer).
    Arrived { task: u64, waits_from: Option<u32>, files: u32, note: Box<str> },
    /// Records or forgets what is known of the batch jobs in which pilots run.
    BatchJobs(crate::records::rows::batch::Change),
    /// Sets [`Task::max_running`](crate::Task::max_running) of a live task. Only in old logs: see [`Update::Set`].
    MaxRunning { task: u64, max_running: u32 },
    /// The downstream tasks of a reopened task were resumed.
    Resumed(Reopened),
    /// Like `Parent`, for a parent that has ended. It is ignored if the round has changed since the parent was read,
    /// because the parent may have been reopened, and the task resumed.
    ParentEnded { round: u64, task: u64, seen: Outputs },
    /// Like `Remake`, but leaves the stale jobs to a retry. Only in old logs.
    Stale { round: u64, task: u64, ended: Option<Bytes>, remade: Remade },
    /// Adds jobs to a step that reads slices.
    Sliced { task: u64, role: Role, sliced: Sliced },
    /// The input of the jobs at these positions has arrived, although earlier jobs still wait for theirs. The ranges
    /// are half-open and ascending.
    ArrivedAhead { task: u64, jobs: Vec<(u32, u32)> },
    /// Changes a setting of a live task.
    Set { task: u64, setting: TaskSetting },
    /// Appends to the input of a task.
    Fed { task: u64, fed: Box<Fed> },
    /// Stores the files of an attempt, if it is the latest of a live job.
    PendingOutputs(PendingOutputs),
    /// Deletes what was stored for these jobs and attempts.
    SettledOutputs(Vec<(u64, u32)>),
    /// Like `ParentEnded`, for a parent that is [incomplete](crate::Task::is_incomplete).
    ParentEndedIncomplete { round: u64, task: u64, seen: Outputs },
    /// Adds merge jobs that read groups of outputs.
    Grouped { task: u64, grouped: Grouped },
    /// Marks the jobs that have read these outputs of the task's parent as stale, to be remade. `ended` is the task's
    /// encoded archive record if it has ended.
    Remake { round: u64, task: u64, ended: Option<Bytes>, remade: Remade },
}

/// How a task has ended.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct EndedAs {
    pub state: TaskState,
    pub is_workflow: bool,
}
