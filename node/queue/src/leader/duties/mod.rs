//! What a shard's leader does for tasks that read other tasks' outputs, and when it deletes old tasks.
//!
//! [`due`] lists the work. The caller reads what that needs from the store or from other shards, and the other
//! functions turn it into commands. Everything here follows from replicated state, so a new leader simply continues.

#[cfg(test)]
mod tests;

use crate::dispatch::usage::Usage;
use crate::meta::MetaView;
use crate::records::command::{Amend, RetryCommand, Update};
use crate::records::ended::EndedTask;
use crate::records::remake::Remade;
use crate::records::rows;
use crate::records::workflow::{Outputs, Reopened, Steps};
use crate::{ClassKey, Machine, Task};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// What the duties depend on besides the shard's state.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    pub meta: &'a MetaView,
    pub usage: &'a Usage,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Due {
    /// Tasks whose parents must be asked for new [`outputs`].
    pub following: Vec<Following>,
    /// Tasks whose downstream tasks must be [resumed](resume). [`Update::Resumed`] records that this was done.
    pub reopened: Vec<Reopened>,
    /// Steps whose stale jobs must be [remade](crate::leader::upstream::resume::remake).
    pub stale: Vec<u64>,
}

/// A task that still expects outputs from its parent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Following {
    pub task: u64,
    /// The parent's ID.
    pub parent: u64,
    pub seen: Outputs,
    may_grow: bool,
    /// [`Machine::rounds`] before the parent is read.
    round: u64,
}

pub fn due(machine: &Machine, facts: Facts<'_>) -> Due {
    let round = machine.rounds();
    let following = machine.due_workflows().filter_map(|steps| {
        let parent = steps.workflow.parent.as_ref().filter(|parent| parent.open)?;
        let may_grow = may_grow(machine, steps, facts);
        Some(Following { task: steps.work.seq, parent: parent.task, seen: parent.seen, may_grow, round })
    });
    Due { following: following.collect(), reopened: machine.reopened().collect(), stale: stale_steps(machine) }
}

/// The steps that have stale jobs which have ended, and must run again now.
pub fn stale_steps(machine: &Machine) -> Vec<u64> {
    let has_ended_jobs = |step: &&Task| {
        let mut owed = step.revised().into_iter().flat_map(|revised| revised.owed.iter().flatten());
        owed.any(|at| machine.job(step.first() + u64::from(at)).is_none())
    };
    let due = machine.due_workflows().flat_map(|steps| steps.iter().filter(move |step| steps.may_remake(step)));
    due.filter(has_ended_jobs).map(|step| step.seq).collect()
}

/// Whether the owner's limits allow more jobs for a task.
pub(super) fn may_grow(machine: &Machine, steps: Steps<'_>, facts: Facts<'_>) -> bool {
    let class = &machine.classes().get(steps.work.class).key;
    // The owner's other live jobs may be waiting for this task, so an idle one always goes on.
    let is_full = steps.work.is_live() && is_at_live_limit(class, facts);
    !is_full && !facts.meta.is_banned(&class.owner, &class.group)
}

fn is_at_live_limit(class: &ClassKey, Facts { meta, usage }: Facts<'_>) -> bool {
    let is_reached =
        |name: &str| usage.user_live.get(name).is_some_and(|live| (1..=*live).contains(&meta.user(name).max_live));
    is_reached(&class.owner) || meta.group_name(&class.group).is_some_and(|group| is_reached(&group))
}

/// What the shard of a parent reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Found {
    pub outputs: Outputs,
    /// See [`Task::is_incomplete`](crate::Task::is_incomplete).
    pub is_incomplete: bool,
}

impl Following {
    /// Like [`update`](Self::update), and passes on that the parent is incomplete.
    pub fn learn(&self, found: Option<Found>) -> Option<Update> {
        Some(match self.update(found.map(|found| found.outputs))? {
            Update::ParentEnded { round, task, seen } if found.is_some_and(|found| found.is_incomplete) => {
                Update::ParentEndedIncomplete { round, task, seen }
            }
            update => update,
        })
    }

    /// What to record, given the parent's current [`outputs`].
    pub fn update(&self, now: Option<Outputs>) -> Option<Update> {
        let grows = now.is_some_and(|now| now.jobs > self.seen.jobs);
        let update = match now {
            Some(seen) if seen.succeeded.is_some() => Update::ParentEnded { round: self.round, task: self.task, seen },
            _ => Update::Parent { task: self.task, seen: now },
        };
        (now != Some(self.seen) && (self.may_grow || !grows)).then_some(update)
    }
}

/// The step of a parent whose outputs downstream tasks read.
#[derive(Clone, Copy, Debug)]
pub struct LastStep {
    seq: u64,
    outputs: Outputs,
    is_incomplete: bool,
}

impl From<Steps<'_>> for LastStep {
    fn from(steps: Steps<'_>) -> Self {
        LastStep { seq: steps.last().seq, outputs: steps.outputs(), is_incomplete: steps.work.is_incomplete() }
    }
}

/// How far a parent has come since it was `seen`. Returns `None` if a restore has undone what was seen. A parent that
/// was deleted counts as failed. `row` reads a row of the parent's shard.
///
/// # Errors
/// Those of `row`.
pub fn outputs<E>(
    parent: Option<LastStep>,
    seen: Outputs,
    row: impl Fn(&[u8]) -> Result<Option<Bytes>, E>,
) -> Result<Option<Found>, E> {
    let Some(LastStep { seq, outputs, is_incomplete }) = parent else {
        return Ok(Some(Found { outputs: Outputs { succeeded: Some(false), ..seen }, is_incomplete: false }));
    };
    let end_ms = |jobs: u32| match jobs.checked_sub(1) {
        Some(last) => row(&rows::finished(seq, last)).map(|row| row.map(|row| rows::end_of(&row).0)),
        None => Ok(Some(0)),
    };
    let last_ms = end_ms(outputs.jobs)?.unwrap_or(0);
    // Counts are not compared, because a registration that a restore has undone is repeated for the same jobs.
    Ok((end_ms(seen.jobs)? == Some(seen.last_ms))
        .then_some(Found { outputs: Outputs { last_ms, ..outputs }, is_incomplete }))
}

/// The command that lets a downstream task, live or ended, read on after its parent was reopened. Returns `None` if it
/// cannot miss anything, or must not continue. `round`: [`Machine::rounds`] before the record was read.
pub fn resume(record: EndedTask, parent_now: Outputs, round: u64, meta: &MetaView) -> Option<RetryCommand> {
    let steps = record.steps()?;
    let seen = steps.workflow.parent.as_ref()?.seen;
    let may_miss_outputs = match seen.succeeded {
        Some(_) => (seen.jobs, seen.succeeded) != (parent_now.jobs, parent_now.succeeded),
        // An update with the parent's earlier end may be on its way. The new round makes it stale.
        None => !steps.has_ended(),
    };
    // Reopening a task that was stopped or has failed would be a retry that its owner did not ask for.
    let has_failed = steps.has_ended() && !steps.has_succeeded() && !steps.had_nothing_to_read();
    let has_given_up = steps.workflow.stop.is_some() || has_failed;
    let cannot_grow = steps.is_sealed() || steps.workflow.is_full() || steps.work.has_enough_input();
    if !may_miss_outputs || has_given_up || cannot_grow || meta.is_banned(&record.key.owner, &record.key.group) {
        return None;
    }
    let (task, has_ended) = (steps.work.seq, steps.has_ended());
    let ended = has_ended.then(|| Box::new((record, Bytes::new())));
    let amend = Some(Box::new(Amend { follows_on: true, ..Amend::default() }));
    Some(RetryCommand { round, task, ended, actor: "moso".into(), amend, ..RetryCommand::default() })
}

/// The command that marks the jobs of a downstream task as stale. Returns `None` if none of them reads the `remade`
/// outputs, or they have been marked already. `round`: [`Machine::rounds`] before the record was read.
pub fn mark_stale(record: &EndedTask, remade: Remade, round: u64) -> Option<Update> {
    let steps = record.steps()?;
    let readers = steps.workflow.parent.as_ref()?.batches.readers(&remade.outputs, steps.work.jobs);
    if readers.is_empty() || steps.work.remake().is_some_and(|remake| remake.parent_round == remade.round) {
        return None;
    }
    let ended = steps.has_ended().then(|| {
        let mut encoded = Vec::new();
        record.encode(&mut encoded);
        encoded.into()
    });
    Some(Update::Remake { round, task: steps.work.seq, ended, remade })
}

/// The command that deletes those of the `ended` tasks that ended before `until_ms`. A task outlasts its downstream
/// tasks, which may still read its outputs. `round`: [`Machine::rounds`] before the records were read.
pub fn forget(
    ended: Vec<EndedTask>,
    has_downstream: impl Fn(u64) -> bool,
    until_ms: u64,
    round: u64,
) -> Option<Update> {
    let old = ended.into_iter().filter(|ended| ended.task.ended_ms < until_ms && !has_downstream(ended.task.seq));
    let ended: Vec<_> = old.filter_map(|ended| Some((ended.workflow?.workflow, ended.task.ended_ms))).collect();
    (!ended.is_empty()).then_some(Update::Forget { round, ended })
}
