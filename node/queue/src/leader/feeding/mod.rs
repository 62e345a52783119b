//! Decides when a task's [source](crate::records::plan::feed) is asked for files, and which jobs these make.
//!
//! Each turn starts from replicated state, so any node can take it, and a new leader simply continues.

mod secondary;
mod split;
mod turn;

pub use secondary::{Amount, Reuse, Secondary, secondary_bytes};
pub use split::{Limits, Splitter};
pub use turn::{Delivery, Obstacle, Rule, Turn};

use super::duties::{Facts, may_grow};
use crate::Machine;
use crate::records::plan::NameSeries;
use crate::records::plan::feed::{Commit, Fed, Feed, InputFile, JobSlice, List, SourceState, Trigger};
use crate::records::workflow::Steps;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// How long the leader waits for the next command of a turn before it takes over, s.
pub const TURN_PAUSE_S: u32 = 15;
/// The longest pause after turns that have brought nothing, s.
const IDLE_PAUSE_S_MAX: u32 = 120;

/// What a turn starts from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FeedState {
    pub feed: Feed,
    pub jobs: u32,
    /// The number of jobs for which IDs are left.
    pub spare: u32,
    /// Whether the source may add jobs without a retry.
    pub is_fed: bool,
    pub parent: Option<ParentState>,
    pub names: Vec<NameSeries>,
    pub queue: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ParentState {
    pub id: u64,
    /// Its finished jobs that the lists do not account for yet, in the order in which they finished.
    pub unread: Range<u32>,
    pub has_ended: bool,
}

impl FeedState {
    /// `None`: the task has no feed.
    pub fn of(steps: Steps<'_>, queue: u32) -> Option<FeedState> {
        let (work, feed) = (steps.work, steps.work.feed()?.clone());
        let parent = steps.workflow.parent.as_ref().map(|parent| ParentState {
            id: parent.task,
            // The submitter's node may have read the parent before the leader has seen it.
            unread: parent.batches.taken..parent.seen.jobs.max(parent.batches.taken),
            has_ended: parent.is_complete(),
        });
        let names = work.plan.as_ref()?.policy.names.to_vec();
        Some(FeedState { feed, jobs: work.jobs, spare: work.spare(), is_fed: steps.is_fed(), parent, names, queue })
    }

    /// The files of the primary list that are not completely in slices.
    pub fn unsplit(&self) -> Range<u32> {
        self.feed.lists.next.file..self.feed.lists.files
    }

    fn reads_as_written(&self) -> bool {
        self.feed.trigger == Trigger::ParentsOutput
    }

    /// The pause after a turn that has brought nothing. It grows to about a quarter of the time without news.
    pub fn idle_pause_s(&self) -> u32 {
        (self.feed.pause_s.min(IDLE_PAUSE_S_MAX) * 5 / 4 + 1).min(IDLE_PAUSE_S_MAX)
    }

    /// A turn that adds nothing.
    pub fn unchanged(&self, source: SourceState, note: &str, random: u64) -> Fed {
        let taken = self.parent.as_ref().map_or(0, |parent| parent.unread.start);
        let commit = Commit { source, lists: self.feed.lists.clone(), note: note.into(), taken, ..Commit::default() };
        Fed { from: self.feed.token, to: random, pause_s: self.idle_pause_s(), commit: Some(commit), ..Fed::default() }
    }
}

/// What a node asks a task's shard about its input.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum InputQuery {
    State,
    /// The slices of the jobs at these positions.
    Slices(Vec<u32>),
    Files(Vec<(List, u32)>),
}

/// Has the field that was asked for. Rows are in the order of the query.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct InputReply {
    pub state: Option<FeedState>,
    pub slices: Vec<Option<JobSlice>>,
    pub files: Vec<InputFile>,
}

/// The numbers of the tasks whose sources the leader must ask now.
pub fn due(machine: &Machine, facts: Facts<'_>, now_ms: u64) -> Vec<u64> {
    let is_due = |steps: &Steps<'_>| {
        let Some(feed) = steps.work.feed().filter(|_| steps.is_fed()) else { return false };
        let is_triggered = match (feed.trigger, &steps.workflow.parent) {
            (Trigger::ParentsOutput, Some(parent)) => parent.is_complete() || parent.batches.taken < parent.seen.jobs,
            (Trigger::ParentsEnd, Some(parent)) => parent.is_complete(),
            _ => !steps.iter().any(|step| step.is_pending()),
        };
        let has_paused = machine.jumps().passed_ms(feed.since_ms, now_ms) >= u64::from(feed.pause_s) * 1_000;
        is_triggered && has_paused && may_grow(machine, *steps, facts)
    };
    machine.due_workflows().filter(is_due).map(|steps| steps.work.seq).collect()
}

/// The IDs of the live tasks that may write the same files as a task with these names and so many jobs.
pub fn writers(machine: &Machine, names: &[NameSeries], jobs: u32) -> Vec<u64> {
    let tasks = machine.workflows_below("", u64::MAX).filter_map(|seq| machine.task(seq));
    let writers = tasks.filter(|task| {
        let mut reserved = task.plan.iter().flat_map(|plan| &plan.policy.names);
        reserved.any(|other| names.iter().any(|own| own.overlaps(jobs, other, task.jobs)))
    });
    writers.map(|task| machine.shard().id(task.seq)).collect()
}
