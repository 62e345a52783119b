//! What the owner of a task has asked for.

use super::{InputSizes, Rule};
use super::{NameSeries, Rank, WasteLimits};
use crate::base::tagged::tagged_fields;
use std::num::NonZeroU8;

/// The machine removes a condition once it is met or no longer applies.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskPolicy {
    /// Ids of the tasks that must end first. Empty once all of them have.
    pub after: Vec<u64>,
    /// Whether those tasks may end in any state. Otherwise all their jobs must finish.
    pub after_any: bool,
    /// Number of scouts; 0: all jobs may run at once.
    pub scouts: u32,
    /// Number of scouts that must finish; `None`: half of them.
    pub scout_quorum: Option<NonZeroU8>,
    pub rules: Vec<Rule>,
    /// The remaining jobs are closed once this fraction of all jobs has finished, in thousandths; 0: never.
    pub goal: u32,
    pub pause: Pause,
    /// `None`: input is not added to the disk that the jobs need.
    pub inputs: Option<InputSizes>,
    /// The owner has not chosen the memory of the task's class, so scouts may change it.
    pub default_memory: bool,
    /// The names of its outputs that another task could also have.
    pub names: Box<[NameSeries]>,
    pub waste: Option<WasteLimits>,
    pub rank: Rank,
    /// Of a closing step: it seals no outputs, so the task can still grow and redo its jobs.
    pub leaves_open: bool,
    /// Stands for what a task with a key was submitted to run, whatever was changed later; 0: unknown.
    pub command_digest: u64,
    /// Of the only step of a workflow: its state after a kill follows from its jobs, as that of a plain task does.
    pub ends_like_plain: bool,
}

// The tags are shared with `TaskProgress`.
tagged_fields!(TaskPolicy {
    fixed: [after, after_any, scouts, scout_quorum, rules, goal, pause, inputs, default_memory],
    tagged: [4 => names, 5 => waste, 6 => rank, 9 => leaves_open, 11 => command_digest, 14 => ends_like_plain],
});

/// When a task is paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pause {
    /// Fraction of the ended jobs that must have failed, in thousandths; 0: the task is never paused.
    pub permille: u32,
    /// Minimum number of ended jobs.
    pub after: u32,
}
