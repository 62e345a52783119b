//! The input files of a task with a source, from the lists in its shard.

use super::TaskFiles;
use super::inputs::{Readers, Stage, named, stages};
use crate::job::input::files::description;
use crate::job::input::rule;
use crate::job::params;
use moso_proto::v1::{DatasetFile, DatasetKind};
use moso_queue::Fault;
use moso_queue::leader::feeding::FeedState;
use moso_queue::records::plan::feed::{List, SourceState};

impl TaskFiles<'_> {
    /// Whether the counts of its jobs are also those of its files, so that none need be read.
    pub(super) fn has_a_job_per_file(&self) -> bool {
        let limits = rule::of(&self.body, 0).limits;
        self.feed.as_ref().is_some_and(|state| state.unsplit().is_empty())
            && limits.ranges == 1
            && limits.range_events.is_none()
    }

    pub(super) async fn fed_primary(&self, state: &FeedState) -> Result<Vec<DatasetFile>, Fault> {
        if !rule::has_primary(&self.body.params) {
            return Ok(Vec::new());
        }
        let (task, length) = (self.view.task_id, state.feed.lists.files);
        let (slices, stages) = (
            self.service.job_slices(task, (0..state.jobs).collect()).await?,
            stages(&*self.service.node, self.view).await?,
        );
        let mut readers = vec![Readers::default(); length as usize];
        for (position, slice) in slices {
            let (stage, job) =
                (stages.get(position as usize).unwrap_or(&Stage::Ready), self.view.first_job_id + u64::from(position));
            readers
                .iter_mut()
                .take(slice.files.end as usize)
                .skip(slice.files.start as usize)
                .for_each(|file| file.add(*stage, job));
        }
        if state.feed.source != SourceState::Enough {
            let stage = if state.is_fed { Stage::Expected } else { Stage::Cancelled };
            readers.iter_mut().skip(state.unsplit().start as usize).for_each(|file| file.add_missing(stage));
        }
        let (item, first) = (params::primary(&self.body.params), rule::of(&self.body, 0).limits.offset.min(length));
        let rows = self.service.input_files(task, List::Primary, first..length).await?;
        let files = rows.iter().flat_map(|row| named(item, &[&description(row)], DatasetKind::Input));
        Ok(files.zip(&readers[first as usize..]).map(|(file, readers)| readers.mark(file)).collect())
    }

    pub(super) async fn fed_secondary(&self, state: &FeedState) -> Result<Vec<DatasetFile>, Fault> {
        let mut files = Vec::new();
        for supply in &state.feed.lists.supplies {
            let rows = self.service.input_files(self.view.task_id, List::Secondary, supply.files.clone()).await?;
            let item = params::input_items(&self.body.params).1.nth(supply.input.into());
            files.extend(rows.iter().flat_map(|row| named(item, &[&description(row)], DatasetKind::Secondary)));
        }
        Ok(files)
    }
}
