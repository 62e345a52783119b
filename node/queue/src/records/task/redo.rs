//! A step's finished jobs that [run again](crate::records::redo), and its stale jobs.

use super::Task;
use crate::records::redo::Redo;

impl Task {
    pub(crate) fn redo(&self) -> Option<&Redo> {
        self.plan.as_ref()?.progress.redo.as_deref()
    }

    /// Only for steps.
    pub(crate) fn redo_mut(&mut self) -> &mut Redo {
        self.plan.as_mut().expect("a step has a plan").progress.redo.get_or_insert_default()
    }

    /// Number of a step's jobs that have ever finished. Unlike [`finished`](Self::finished), it never falls.
    pub fn outputs(&self) -> u32 {
        self.finished().saturating_add(self.redo().map_or(0, |redo| redo.unfinished.count()))
    }

    /// Number of stale jobs.
    pub fn stale(&self) -> u32 {
        self.redo().map_or(0, |redo| redo.stale.count())
    }

    pub fn is_stale(&self, job: u64) -> bool {
        self.redo().zip(self.position(job)).is_some_and(|(redo, at)| redo.stale.contains(at))
    }

    /// Returns the number for the output of a job that was just counted as finished, unless it has one already.
    pub(crate) fn number_output(&mut self, job: u64) -> Option<u32> {
        let at = self.position(job)?;
        let has_number = self.redo().is_some() && self.redo_mut().unfinished.remove(at..at + 1);
        (!has_number).then(|| self.outputs() - 1)
    }
}
