//! The newest jobs or tasks of a shard, for display. A page is filled with live ones and then with those that ended
//! last, and is sorted by creation time.

use super::newest_part::NewestPart;
use super::pages::live_jobs;
use crate::local_shards::calls::From;
use crate::local_shards::calls::{ListNewest, Page, View};
use crate::local_shards::query::archive::MatchingView;
use crate::local_shards::query::{
    ARCHIVE_STEP, Archive, STEP_BYTES, STEP_VIEWS, ShardCall, ShardQuery, on_disk, on_reactor,
};
use crate::model::views;
use moso_base::error;
use moso_proto::v1;
use moso_queue::leader::select::{Filter, STEP_JOBS};
use moso_queue::meta::MetaView;
use moso_queue::{Fault, Machine};
use moso_store::state::{Direction, LAST_KEY};
use std::cmp::Reverse;

/// Maximum archive records examined for one reply, which takes about 50 ms.
const LOOK_BACK: usize = 5 * ARCHIVE_STEP;

/// Takes the size of the page and of the wanted part. Returns the number of live items on the page, and the views of
/// those that may be in the part. The flag says that the search has stopped early.
type ReadLive<V> = fn(&Machine, &Filter, usize, usize, &MetaView) -> (usize, Vec<V>, bool);

impl ShardQuery<'_> {
    async fn newest<V: View>(
        &self,
        ListNewest { filter, limit, part: size, .. }: ListNewest<V>,
        live: ReadLive<V>,
        ended: MatchingView<V>,
    ) -> Result<Page<V>, Fault> {
        let (live_filter, meta) = (filter.clone(), self.meta.clone());
        let live = on_reactor(self.local, self.shard, move |s| {
            let found =
                live_filter.may_match_live(s.machine).then(|| live(s.machine, &live_filter, limit, size, &meta));
            (s.machine.jumps().era(), found.unwrap_or_default())
        });
        let (era, (live_count, views, stopped_early)) = live.await?;
        let mut part = NewestPart::new(size, era, views);
        part.stopped_early = stopped_early;
        let room = limit.saturating_sub(live_count);
        if room > 0 && filter.wants_ended() {
            let archive = self.archive()?;
            part = on_disk(move || with_ended(part, &archive, &filter, ended, room)).await?;
        }
        Ok(Page { next: part.stopped_early.then_some(From::Start), items: part.into_items() })
    }
}

/// Adds up to `room` ended items.
fn with_ended<V: View>(
    mut part: NewestPart<V>,
    archive: &Archive,
    filter: &Filter,
    view: MatchingView<V>,
    room: usize,
) -> Result<NewestPart<V>, Fault> {
    if archive.has_index_for(filter)? {
        let limit = room.min(part.size);
        let (items, left) = archive.search_index((filter, view), (0, 0)..LAST_KEY, Direction::Down, limit)?;
        part.stopped_early |= left.is_some() && items.len() < limit;
        part.add_all(items);
        return Ok(part);
    }
    let (mut found, mut found_bytes, mut before) = (0, 0, None);
    // Without a filter, the records of one page are enough, and usually the first few of them.
    let page = room.min(ARCHIVE_STEP);
    let first = page.min(part.size);
    let steps = [first, page - first].into_iter().chain([ARCHIVE_STEP; LOOK_BACK / ARCHIVE_STEP]);
    for mut step in steps {
        // Large records take several reads.
        while step > 0 {
            let rows = archive.store.newest_ended(V::KIND, before, step).map_err(error::Error::into_fault)?;
            before = rows.last().map(|(day, seq, _)| (*day, *seq));
            step -= rows.len();
            let last = !rows.is_full();
            for (day, seq, bytes) in rows {
                let Some(item) = view(archive, filter, seq, bytes)?.filter(|item| !part.was_live(item)) else {
                    continue;
                };
                found += 1;
                found_bytes += item.encoded_len();
                let is_complete = part.add_ended(day, item);
                if is_complete || found == room || found_bytes >= STEP_BYTES {
                    part.stopped_early |= !is_complete && found < room;
                    return Ok(part);
                }
            }
            if last {
                return Ok(part);
            }
        }
    }
    part.stopped_early = true;
    Ok(part)
}

fn live_newest_tasks(
    machine: &Machine,
    filter: &Filter,
    limit: usize,
    part: usize,
    meta: &MetaView,
) -> (usize, Vec<v1::TaskView>, bool) {
    let mut all = machine.tasks_before(u64::MAX);
    let tasks = all.by_ref().take(STEP_JOBS);
    let mut tasks: Vec<_> = tasks.filter(|task| filter.live_task(machine, task)).take(limit.min(STEP_VIEWS)).collect();
    tasks.sort_by_key(|task| Reverse(task.created_ms));
    let views = tasks.iter().take(part).map(|task| views::live_task(machine, task, meta));
    (tasks.len(), views.collect(), tasks.len() < limit && all.next().is_some())
}

fn live_newest_jobs(
    machine: &Machine,
    filter: &Filter,
    limit: usize,
    part: usize,
    meta: &MetaView,
) -> (usize, Vec<v1::JobView>, bool) {
    let tasks = if filter.by_id { filter.records(machine, 0) } else { Box::new(machine.tasks_before(u64::MAX)) };
    let mut all = tasks.flat_map(|task| live_jobs(machine, filter, task, 0));
    let jobs = all.by_ref().take(STEP_JOBS).filter(|(_, task, job)| match job {
        Some(job) => filter.job(machine, job),
        None => filter.rest(machine, task),
    });
    let mut jobs: Vec<_> = jobs.take(limit.min(STEP_VIEWS)).collect();
    jobs.sort_by_key(|(_, task, _)| Reverse(task.created_ms));
    let views = jobs.iter().take(part).map(|(seq, task, job)| match job {
        Some(job) => views::live_job(machine, job, meta),
        None => views::live_unmade_job(machine, task, *seq, meta),
    });
    (jobs.len(), views.collect(), jobs.len() < limit && all.next().is_some())
}

impl ShardCall for ListNewest<v1::JobView> {
    const SHOWS_NAMES: bool = true;

    async fn run(self, asked: ShardQuery<'_>) -> Result<Page<v1::JobView>, Fault> {
        asked.with_last_errors(asked.newest(self, live_newest_jobs, Archive::matching_job).await?).await
    }
}

impl ShardCall for ListNewest<v1::TaskView> {
    const SHOWS_NAMES: bool = true;

    async fn run(self, asked: ShardQuery<'_>) -> Result<Page<v1::TaskView>, Fault> {
        asked.newest(self, live_newest_tasks, Archive::matching_task).await
    }
}
