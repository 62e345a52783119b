//! Finds the outputs of a parent for which the task that follows it has no jobs.

use super::{TaskFiles, invalid};
use crate::job::compat::chain::Follower;
use crate::job::progress::of_state;
use crate::limits::BULK_MAX;
use crate::task::follow::ParentsInput;
use moso_proto::step::Role;
use moso_proto::{Code, JobState, TaskId};
use moso_queue::Fault;
use serde_json::Value;

impl TaskFiles<'_> {
    /// Whether the parent's outputs may still lead to new jobs without a retry.
    pub(super) fn may_get_jobs(&self) -> bool {
        self.feed.as_ref().map_or(self.body.follows, |state| state.is_fed)
            && self.view.ended_ms == 0
            && self.view.stopped_by.is_empty()
    }

    /// The files of which the task needs events that are in none of its `jobs`. While it may get more jobs, that is
    /// only the file in which the last one ends, because clients ask a waiting file's job why it waits.
    pub(super) async fn without_jobs(&self, jobs: &[ParentsInput]) -> Result<Vec<Value>, Fault> {
        if self.view.succeeded {
            return Ok(Vec::new());
        }
        let last = jobs.last().and_then(|job| job.slice);
        // Jobs without slices share no outputs.
        let mut next = last.map_or_else(|| jobs.iter().map(|job| job.outputs).sum(), |last| last.start.output);
        let taken = last.map_or(next, |last| last.end);
        let end = if self.may_get_jobs() { taken } else { self.parents_outputs().await? };
        let (follower, last) = (Follower::of(&self.body.params), last.unwrap_or_default());
        let (mut files, mut sizes, mut needed, mut has_enough) = (Vec::new(), Vec::new(), Vec::new(), false);
        let limit = end.min(taken.saturating_add(BULK_MAX as u32));
        while next < end && !has_enough {
            if next >= limit {
                return Err(self.too_many(&format!("has not read the outputs of {} jobs", end - taken)));
            }
            let page = self.service.node.final_outputs(TaskId(self.view.parent), next..limit).await?;
            for job in self.service.specs_of(&page).await? {
                files.extend(follower.files(&job, self.body.rules).map_err(invalid)?);
            }
            sizes.extend(files[sizes.len()..].iter().map(|file| follower.size(file)));
            (needed, has_enough) = follower.limits(0).unsliced(last, &sizes);
            next += page.jobs.len() as u32;
        }
        needed.retain(|&at| !self.may_get_jobs() || at < (last.start.file + last.files) as usize);
        Ok(needed.into_iter().map(|at| files[at].take()).collect())
    }

    /// The number of finished jobs in the parent's last step.
    async fn parents_outputs(&self) -> Result<u32, Fault> {
        let parent = self.service.node.task(TaskId(self.view.parent)).await?;
        let merge = parent.steps.iter().find(|step| step.step == Role::Merge.name());
        Ok(of_state(merge.map_or(&parent.counts, |merge| &merge.counts), JobState::Finished.name()))
    }

    pub(super) fn too_many(&self, what: &str) -> Fault {
        let text = format!(
            "cannot list the input files that come from the parent task: this task {what}, and the limit is \
             {BULK_MAX}. List the outputs of task {} instead",
            self.view.parent
        );
        Fault::new(Code::TooLarge, text)
    }
}
