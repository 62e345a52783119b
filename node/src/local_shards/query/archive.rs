//! Reads ended jobs and tasks from a shard's store.

use super::damaged;
use crate::model::views;
use bytes::Bytes;
use moso_base::clock::day_of;
use moso_base::error;
use moso_proto::{ShardId, TaskId, v1};
use moso_queue::Fault;
use moso_queue::leader::select::Filter;
use moso_queue::meta::MetaView;
use moso_queue::records::effect::Change;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::EndedJob;
use moso_queue::records::task::Task;
use moso_store::state::StateStore;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// A clock that was wrong has left records on any day.
pub(super) const ALL_DAYS: RangeInclusive<u16> = 0..=u16::MAX;
/// Maximum status-log rows returned for one job.
const LOG_ROWS_MAX: usize = 1_000;

/// The ended jobs and tasks of a shard.
pub(super) struct Archive {
    pub store: Arc<StateStore>,
    pub shard: ShardId,
    pub meta: Arc<MetaView>,
}

impl Archive {
    /// A job of an ended array that never got its own record. Its task says how it ended.
    pub fn unmade(&self, ended: &EndedTask, seq: u64) -> Option<v1::JobView> {
        let has_ended = |step: &Task| step.position(seq).is_some_and(|position| step.rest_end_of(position).is_some());
        let step = ended.parts().find(|(step, _)| has_ended(step));
        step.map(|(step, key)| views::unmade_job(self.shard, (ended.task.seq, step), key, seq, &self.meta))
    }

    pub fn add_log(&self, view: &mut v1::JobView, seq: u64, unwritten: &[Change]) -> Result<(), Fault> {
        let first_day = day_of(view.created_ms);
        let rows_of = |seq| {
            let rows = self.store.history(seq, first_day..=u16::MAX, LOG_ROWS_MAX).map_err(error::Error::into_fault)?;
            let rows = rows.into_iter().map(|row| views::decode_change(seq, row.bytes));
            let mut rows = rows.collect::<Result<Vec<_>, _>>().map_err(damaged)?;
            // The rows may have been written since the reactor was asked.
            let new: Vec<_> = unwritten.iter().filter(|row| row.seq == seq && !rows.contains(row)).cloned().collect();
            rows.extend(new);
            rows.truncate(LOG_ROWS_MAX);
            Ok::<_, Fault>(rows)
        };
        let mut rows = rows_of(seq)?;
        // Add the array's rows from before this job had a record of its own.
        let leased = (view.leased_ms > 0).then_some(view.leased_ms);
        let made_ms = rows.iter().map(|row| row.time_ms).chain(leased).min().unwrap_or(u64::MAX);
        rows.extend(rows_of(array_of(view))?.into_iter().filter(|row| row.time_ms < made_ms));
        view.log = views::status_log(view, &rows);
        Ok(())
    }

    pub fn matching_task(&self, filter: &Filter, seq: u64, bytes: Bytes) -> Result<Option<v1::TaskView>, Fault> {
        let ended = EndedTask::decode(seq, bytes).map_err(damaged)?;
        let wanted = filter.task(seq, &ended.key, || ended.state()) && filter.end(ended.task.ended_ms, None);
        Ok(wanted.then(|| views::ended_task(self.shard, &ended, &self.meta)))
    }

    pub fn matching_job(&self, filter: &Filter, seq: u64, bytes: Bytes) -> Result<Option<v1::JobView>, Fault> {
        let ended = EndedJob::decode(seq, bytes).map_err(damaged)?;
        let task = ended.step.map_or(ended.job.task, |step| step.workflow);
        let of_task = !filter.by_id || filter.tasks.contains(&task);
        let wanted = of_task && filter.state(ended.job.state) && filter.ended_job(&ended);
        Ok(wanted.then(|| for_list(views::ended_job(self.shard, &ended, &self.meta))))
    }
}

/// Returns the view of an archive record if it matches a filter.
pub(super) type MatchingView<V> = fn(&Archive, &Filter, u64, Bytes) -> Result<Option<V>, Fault>;

/// Removes a job's details. The output is copied, because a slice would keep the whole record in memory.
pub(super) fn for_list(job: v1::JobView) -> v1::JobView {
    v1::JobView { details: Bytes::new(), output: Bytes::copy_from_slice(&job.output), ..job }
}

/// Number of the task or step that has a job.
pub(super) fn array_of(job: &v1::JobView) -> u64 {
    TaskId(job.job_id).seq() - u64::from(job.index) - 1
}
