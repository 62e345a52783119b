//! Lists live jobs or tasks, followed by ended ones.

use super::pages::{ended_page, live_page, live_tasks};
use crate::local_shards::calls::{From, List, Page, View};
use crate::local_shards::query::archive::{Archive, MatchingView, for_list};
use crate::local_shards::query::{ARCHIVE_STEP, STEP_IDS, ShardCall, ShardQuery, on_disk, peek, written};
use moso_base::error;
use moso_proto::{Code, v1};
use moso_queue::leader::select::Filter;
use moso_queue::meta::MetaView;
use moso_queue::{Fault, Machine};
use moso_store::state::{Direction, LAST_KEY};

/// A page of up to this many items is first tried with as many archive records, which is enough if all of them match.
/// Otherwise the attempt adds at most a tenth to the records that are read.
const SMALL_PAGE: usize = ARCHIVE_STEP / 10;

impl ShardQuery<'_> {
    async fn jobs_by_id(&self, filter: Filter, from: From, limit: usize) -> Result<Page<v1::JobView>, Fault> {
        let mut page = Page::default();
        let start = if let From::Live(seq) = from { seq } else { 0 };
        for (looked, &seq) in filter.jobs.iter().filter(|&&seq| seq >= start).enumerate() {
            if page.items.len() == limit || looked == STEP_IDS {
                page.next = Some(From::Live(seq));
                break;
            }
            match self.job(seq, false).await {
                Ok(mut view) if filter.view(&view, &self.meta) => {
                    view.attempts.clear();
                    view.batch_jobs.clear();
                    page.items.push(for_list(view));
                }
                Ok(_) => {}
                Err(fault) if fault.code == Code::NotFound => {}
                Err(fault) => return Err(fault),
            }
        }
        Ok(page)
    }

    /// Reads a page of live jobs or tasks. `None`: none are left, and the list continues with the ended ones.
    async fn live_part<V: View>(
        &self,
        list: &List<V>,
        read: fn(&Machine, &Filter, u64, usize, &MetaView) -> Page<V>,
    ) -> Result<Option<Page<V>>, Fault> {
        let start = match list.from {
            From::Start => 0,
            From::Live(seq) => seq,
            From::Ended(_) | From::Indexed(..) => return Ok(None),
            From::InTask(..) => return Err(Fault::new(Code::Invalid, "the cursor belongs to a list of jobs")),
            From::Attempts { .. } => {
                return Err(Fault::new(Code::Invalid, "only jobs have attempts: list jobs instead of tasks"));
            }
        };
        let (filter, limit, meta) = (list.filter.clone(), list.limit, self.meta.clone());
        let page = peek(self.local, self.shard, move |s| read(s.machine, &filter, start, limit, &meta)).await?;
        let with_ended = list.filter.wants_ended();
        if page.items.is_empty() && page.next.is_none() && with_ended {
            return Ok(None);
        }
        Ok(Some(Page { next: page.next.or(with_ended.then_some(From::Ended(None))), ..page }))
    }
}

impl<V: View> List<V> {
    fn ended_after(&self) -> Option<(u16, u64)> {
        if let From::Ended(after) = self.from { after } else { None }
    }

    fn scan(&self, archive: &Archive, view: MatchingView<V>) -> Result<Page<V>, Fault> {
        if self.ended_after().is_none() && archive.has_index_for(&self.filter)? {
            let from = if let From::Indexed(ended_ms, seq) = self.from { (ended_ms, seq) } else { (0, 0) };
            let (items, left) =
                archive.search_index((&self.filter, view), from..LAST_KEY, Direction::Up, self.limit)?;
            return Ok(Page { items, next: left.map(|keys| From::Indexed(keys.start.0, keys.start.1)) });
        }
        // If a new leader has not finished its index, the shard's ended items are listed again from the start.
        let read = |count: usize| -> Result<(bool, Page<V>), Fault> {
            let rows =
                archive.store.scan_ended(V::KIND, self.ended_after(), count).map_err(error::Error::into_fault)?;
            let is_last = !rows.is_full();
            // A small read that has all its records leaves the rest to the large one.
            let more = !is_last && (count == ARCHIVE_STEP || rows.len() < count);
            Ok((is_last, ended_page(rows, more, self.limit, |seq, bytes| view(archive, &self.filter, seq, bytes))?))
        };
        if self.limit <= SMALL_PAGE {
            let (is_last, page) = read(self.limit)?;
            if is_last || page.next.is_some() {
                return Ok(page);
            }
        }
        Ok(read(ARCHIVE_STEP)?.1)
    }
}

impl ShardCall for List<v1::JobView> {
    const SHOWS_NAMES: bool = true;

    async fn run(self, asked: ShardQuery<'_>) -> Result<Page<v1::JobView>, Fault> {
        let archive = asked.archive()?;
        if let From::Attempts { first_day, day, seq } = self.from {
            written(asked.local, asked.shard).await?;
            return on_disk(move || archive.attempts_page(&self.filter, first_day, (day, seq), self.limit)).await;
        }
        if self.filter.by_id && !self.filter.jobs.is_empty() {
            return asked.jobs_by_id(self.filter, self.from, self.limit).await;
        }
        if let From::InTask(nth, at) = self.from {
            return asked.jobs_in_order(self.filter, (nth, at), self.limit).await;
        }
        if let Some(page) = asked.live_part(&self, live_page).await? {
            return asked.with_last_errors(page).await;
        }
        let after = self.ended_after();
        if self.filter.by_id {
            return asked.ended_of_tasks(self.filter, after, self.limit).await;
        }
        written(asked.local, asked.shard).await?;
        on_disk(move || self.scan(&archive, Archive::matching_job)).await
    }
}

impl ShardCall for List<v1::TaskView> {
    const SHOWS_NAMES: bool = true;

    async fn run(self, asked: ShardQuery<'_>) -> Result<Page<v1::TaskView>, Fault> {
        let archive = asked.archive()?;
        if let Some(page) = asked.live_part(&self, live_tasks).await? {
            return Ok(page);
        }
        written(asked.local, asked.shard).await?;
        if self.filter.by_id {
            return on_disk(move || archive.tasks_by_id(&self.filter, self.ended_after(), self.limit)).await;
        }
        on_disk(move || self.scan(&archive, Archive::matching_task)).await
    }
}
