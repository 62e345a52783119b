//! Chooses finished jobs that [run again](crate::records::remake), and finds the numbers of their outputs.

use super::ArchivedTask;
use crate::records::command::RetryCommand;
use crate::records::job::EndedJob;
use crate::records::remake::RANGES_MAX;
use crate::records::rows;
use bytes::Bytes;
use moso_proto::JobState;
use moso_proto::step::Role;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;

/// Number of rows that are read at a time, which bounds the memory of a search.
const PAGE_ROWS: u32 = 10_000;

/// Why the finished jobs of a task or step cannot run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NoRemake {
    NotArray,
    Catalogue,
    OtherStep,
    TooMany,
}

impl NoRemake {
    pub fn text(self) -> &'static str {
        match self {
            NoRemake::NotArray => "it had a command of its own, which was deleted when it finished: submit it again",
            NoRemake::Catalogue => "its outputs belong to a Rucio dataset and cannot be replaced: submit a new task",
            NoRemake::OtherStep => {
                "only work and merge jobs can run again once finished: to rebuild, retry with --build"
            }
            NoRemake::TooMany => {
                "too many finished jobs of its task are already running again: wait for them to finish"
            }
        }
    }
}

impl ArchivedTask {
    /// Lets the wanted finished jobs be [chosen](Self::choose).
    ///
    /// # Errors
    /// Why they cannot run again, and their numbers.
    pub fn remake(&mut self, wanted: impl Fn(&EndedJob) -> bool) -> Result<(), (NoRemake, Vec<u64>)> {
        let mut jobs = std::mem::take(&mut self.finished);
        jobs.retain(|_, job| wanted(job));
        if let Some(why) = self.obstacle().filter(|_| !jobs.is_empty()) {
            return Err((why, jobs.values().map(|ended| ended.job.seq).collect()));
        }
        self.jobs.append(&mut jobs);
        Ok(())
    }

    fn obstacle(&self) -> Option<NoRemake> {
        let step = self.step();
        let obstacles = [
            (!step.array, NoRemake::NotArray),
            (self.task.steps().is_some_and(|steps| !steps.can_remake()), NoRemake::Catalogue),
            (!matches!(step.role, None | Some(Role::Work | Role::Merge)), NoRemake::OtherStep),
            (step.remake().is_some_and(|remake| remake.unfinished.iter().len() >= RANGES_MAX), NoRemake::TooMany),
        ];
        obstacles.into_iter().find_map(|(applies, why)| applies.then_some(why))
    }

    /// Sets [`RetryCommand::outputs`]. `values` reads the values of a range of rows.
    ///
    /// There is no index from jobs to outputs, because every job would pay for it. Jobs finish roughly in order, so the
    /// search spreads from the position of the first one.
    ///
    /// # Errors
    /// Those of `values`.
    pub fn find_outputs<E>(
        &self,
        retry: &mut RetryCommand,
        values: impl Fn(Range<Vec<u8>>) -> Result<Vec<Bytes>, E>,
    ) -> Result<(), E> {
        let step = self.step();
        let finished = retry.jobs.iter().filter(|(ended, _)| ended.job.state == JobState::Finished);
        let mut missing: BTreeSet<u64> = finished.map(|(ended, _)| ended.job.seq).collect();
        let Some(first) = step.role.and_then(|_| step.position(*missing.first()?)) else { return Ok(()) };
        let mut pages: Vec<u32> = (0..step.outputs()).step_by(PAGE_ROWS as usize).collect();
        pages.sort_by_key(|start| start.abs_diff(first));
        for start in pages {
            let page = values(rows::finished(step.seq, start)..rows::finished(step.seq, start + PAGE_ROWS))?;
            for (number, value) in (start..).zip(page) {
                if missing.remove(&rows::last_number(&value)) {
                    retry.outputs.insert(number..number + 1);
                }
            }
            if missing.is_empty() {
                break;
            }
        }
        Ok(())
    }
}
