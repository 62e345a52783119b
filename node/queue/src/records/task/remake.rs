//! A step's finished jobs that [run again](crate::records::remake), and its stale jobs.

use super::Task;
use crate::records::remake::{RemakeState, Revised};

impl Task {
    pub(crate) fn remake(&self) -> Option<&RemakeState> {
        self.plan.as_ref()?.progress.remake.as_deref()
    }

    /// Only for steps.
    pub(crate) fn remake_mut(&mut self) -> &mut RemakeState {
        self.plan.as_mut().expect("a step has a plan").progress.remake.get_or_insert_default()
    }

    pub(crate) fn revised(&self) -> Option<&Revised> {
        self.plan.as_ref()?.progress.revised.as_deref()
    }

    pub(crate) fn awaits_build(&self) -> bool {
        self.revised().is_some_and(|revised| revised.awaits_build)
    }

    /// Whether this job is stale, and the cluster is to run it again.
    pub(crate) fn owes(&self, job: u64) -> bool {
        self.revised().zip(self.position(job)).is_some_and(|(revised, at)| revised.owed.contains(at))
    }

    /// Its goal, if that is reached; otherwise 0.
    pub(crate) fn reached_goal(&self) -> u32 {
        let plan = self.plan.as_ref().filter(|plan| plan.is_reached(self.jobs, self.finished()));
        plan.map_or(0, |plan| plan.policy.goal)
    }

    /// Number of a step's jobs that have ever finished. Unlike [`finished`](Self::finished), it never falls.
    pub fn outputs(&self) -> u32 {
        self.finished().saturating_add(self.remake().map_or(0, |remake| remake.unfinished.count()))
    }

    /// Number of stale jobs.
    pub fn stale(&self) -> u32 {
        self.remake().map_or(0, |remake| remake.stale.count())
    }

    pub fn is_stale(&self, job: u64) -> bool {
        self.remake().zip(self.position(job)).is_some_and(|(remake, at)| remake.stale.contains(at))
    }

    /// Returns the number for the output of a job that was just counted as finished, unless it has one already.
    pub(crate) fn number_output(&mut self, job: u64) -> Option<u32> {
        let at = self.position(job)?;
        let has_number = self.remake().is_some() && self.remake_mut().unfinished.remove(at..at + 1);
        (!has_number).then(|| self.outputs() - 1)
    }
}
