//! Lets a workflow go on without some of its unsuccessful work jobs.

use super::plan::Dropped;
use super::ranges::Ranges;
use super::remake::RANGES_MAX;
use super::task::Task;
use crate::base::error::Refusal;
use moso_proto::Code;
use serde::{Deserialize, Serialize};

/// Gives an ended task other [`Dropped`] jobs, as part of an extension.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Dropping {
    /// The end at which the owner has seen that these jobs were unsuccessful. The machine keeps no states of ended jobs.
    pub ended_ms: u64,
    pub jobs: Dropped,
}

impl Dropping {
    /// `added`: the number of jobs that the extension adds to the `work` of task `id`.
    pub(crate) fn check(&self, work: &Task, added: u32, id: u64) -> Result<(), Refusal> {
        let refuse = |code, why: &str| Err(Refusal::new(code, format!("cannot drop jobs of task {id}: {why}")));
        let (Dropped { replaced, excluded }, jobs) = (&self.jobs, work.jobs.saturating_add(added));
        if work.role.is_none() {
            return refuse(Code::Invalid, "it has no steps, and so nothing to merge");
        }
        if work.ended_ms == 0 || work.ended_ms != self.ended_ms {
            return refuse(Code::Conflict, "another request has retried it, so try again after it ends");
        }
        if replaced.iter().len().max(excluded.iter().len()) > RANGES_MAX {
            return refuse(Code::TooLarge, &format!("they form more than {RANGES_MAX} ranges, so submit a new task"));
        }
        let all: Ranges = self.jobs.iter().collect();
        let mut lost = work.dropped().map(|old| old.replaced.clone()).unwrap_or_default();
        replaced.iter().for_each(|range| _ = lost.remove(range));
        let exist = all.iter().all(|range| range.end <= jobs) && all.count() <= jobs.saturating_sub(work.finished());
        if !exist || all.count() != self.jobs.count() || !lost.is_empty() {
            return refuse(Code::Invalid, "each must be unsuccessful and listed once, and replaced ones must stay so");
        }
        // Such an output has a number, and its readers wait until it has been remade.
        let mut remade = work.remake().map(|remake| remake.unfinished.clone()).unwrap_or_default();
        if all.iter().any(|range| remade.remove(range)) {
            return refuse(Code::WrongState, "one of them had finished before, so retry it until it finishes again");
        }
        Ok(())
    }
}

impl Task {
    pub fn dropped(&self) -> Option<&Dropped> {
        self.plan.as_ref()?.progress.dropped.as_deref()
    }

    pub(crate) fn is_dropped(&self, position: u32) -> bool {
        self.dropped().is_some_and(|jobs| jobs.replaced.contains(position) || jobs.excluded.contains(position))
    }

    /// Number of its jobs that are neither replaced nor excluded.
    pub fn needed(&self) -> u32 {
        self.jobs.saturating_sub(self.dropped().map_or(0, Dropped::count))
    }

    /// Whether input was excluded, from this step or from a task upstream.
    pub fn is_incomplete(&self) -> bool {
        self.dropped().is_some_and(|jobs| !jobs.excluded.is_empty())
            || self.plan.as_ref().is_some_and(|plan| plan.progress.has_incomplete_parent)
    }
}
