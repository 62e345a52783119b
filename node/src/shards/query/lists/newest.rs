//! The newest jobs or tasks of a shard, for display: live ones first, then those that ended last.

use super::pages::live_jobs;
use crate::model::{error, views};
use crate::shards::calls::{ListNewest, Page, View};
use crate::shards::query::archive::MatchingView;
use crate::shards::query::{ARCHIVE_STEP, Archive, STEP_BYTES, STEP_VIEWS, ShardCall, ShardQuery, on_disk, on_reactor};
use moso_proto::v1;
use moso_queue::leader::select::{Filter, STEP_JOBS};
use moso_queue::meta::MetaView;
use moso_queue::{Fault, Machine};

/// Maximum archive records examined for one reply, which takes about 50 ms. Older ones are not found.
const LOOK_BACK: usize = 5 * ARCHIVE_STEP;

impl ShardQuery<'_> {
    async fn newest<V: View>(
        &self,
        ListNewest { filter, limit, .. }: ListNewest<V>,
        live: fn(&Machine, &Filter, usize, &MetaView) -> Vec<V>,
        ended: MatchingView<V>,
    ) -> Result<Page<V>, Fault> {
        let (live_filter, meta) = (filter.clone(), self.meta.clone());
        let live = on_reactor(self.local, self.shard, move |s| live(s.machine, &live_filter, limit, &meta));
        let mut items = live.await?;
        let room = limit.saturating_sub(items.len());
        if room > 0 && filter.wants_ended() {
            let archive = self.archive()?;
            items.extend(on_disk(move || ended_newest(&archive, &filter, ended, room)).await?);
        }
        Ok(Page { items, next: None })
    }
}

fn ended_newest<V: View>(
    archive: &Archive,
    filter: &Filter,
    view: MatchingView<V>,
    room: usize,
) -> Result<Vec<V>, Fault> {
    let (mut found, mut found_bytes, mut before) = (Vec::new(), 0, None);
    // Without a filter, the first few records are enough.
    for step in std::iter::once(room.min(ARCHIVE_STEP)).chain([ARCHIVE_STEP; LOOK_BACK / ARCHIVE_STEP]) {
        let rows = archive.store.newest_ended(V::KIND, before, step).map_err(error::Error::into_fault)?;
        before = rows.last().map(|(day, seq, _)| (*day, *seq));
        let last = rows.len() < step;
        for (_, seq, bytes) in rows {
            let Some(item) = view(archive, filter, seq, bytes)? else { continue };
            found_bytes += item.encoded_len();
            found.push(item);
            if found.len() == room || found_bytes >= STEP_BYTES {
                return Ok(found);
            }
        }
        if last {
            break;
        }
    }
    Ok(found)
}

fn live_newest_tasks(machine: &Machine, filter: &Filter, limit: usize, meta: &MetaView) -> Vec<v1::TaskView> {
    let tasks = machine.newest_tasks().take(STEP_JOBS);
    let tasks = tasks.filter(|task| filter.live_task(machine, task));
    tasks.take(limit.min(STEP_VIEWS)).map(|task| views::live_task(machine, task, meta)).collect()
}

fn live_newest_jobs(machine: &Machine, filter: &Filter, limit: usize, meta: &MetaView) -> Vec<v1::JobView> {
    let tasks = if filter.by_id { filter.records(machine, 0) } else { Box::new(machine.newest_tasks()) };
    let jobs = tasks.flat_map(|task| live_jobs(machine, filter, task, 0)).take(STEP_JOBS);
    let views = jobs.filter_map(|(seq, task, job)| match job {
        Some(job) => filter.job(machine, job).then(|| views::live_job(machine, job, meta)),
        None => filter.rest(machine, task).then(|| views::live_unmade_job(machine, task, seq, meta)),
    });
    views.take(limit.min(STEP_VIEWS)).collect()
}

#[tonic::async_trait]
impl ShardCall for ListNewest<v1::JobView> {
    const SHOWS_NAMES: bool = true;

    async fn run(self, asked: ShardQuery<'_>) -> Result<Page<v1::JobView>, Fault> {
        asked.newest(self, live_newest_jobs, Archive::matching_job).await
    }
}

#[tonic::async_trait]
impl ShardCall for ListNewest<v1::TaskView> {
    const SHOWS_NAMES: bool = true;

    async fn run(self, asked: ShardQuery<'_>) -> Result<Page<v1::TaskView>, Fault> {
        asked.newest(self, live_newest_tasks, Archive::matching_task).await
    }
}
