//! Lists the ended jobs of given tasks, and given tasks that have ended, without reading the rest of the archive.

use crate::local_shards::calls::{From, Page};
use crate::local_shards::query::peeked::Peeked;
use crate::local_shards::query::window::{self, Window};
use crate::local_shards::query::{Archive, STEP_BYTES, STEP_IDS, ShardQuery, on_disk};
use crate::model::views;
use moso_base::error;
use moso_proto::{JobState, v1};
use moso_queue::leader::select::Filter;
use moso_queue::{Fault, Task};
use moso_store::keys::EndedKind;
use prost::Message as _;

/// In a list of jobs: which of the filter's tasks; then 32 bits each for the distance of the step's number from the
/// task's, and for the position in the step.
pub(super) type Position = (u16, u64);

impl ShardQuery<'_> {
    /// A page from one window of one task.
    pub(super) async fn ended_of_tasks(
        &self,
        filter: Filter,
        at: Option<Position>,
        limit: usize,
    ) -> Result<Page<v1::JobView>, Fault> {
        let (nth, next) = at.unwrap_or_default();
        let Some(&task) = filter.tasks.get(usize::from(nth)) else { return Ok(Page::default()) };
        let (step, from) = (task + (next >> 32), next as u32);
        let (live, archive) = (window::live(self.local, self.shard, step, from).await?, self.archive()?);
        on_disk(move || {
            let is_wanted = |state: &JobState| state.is_final() && filter.state(*state);
            let has_any =
                |step: &Task| JobState::ALL.into_iter().filter(is_wanted).any(|s| step.counts[s as usize] > 0);
            let window = live.read(has_any)?.filter(|window| window.task.task.seq == task);
            let (items, next) = match &window {
                Some(window) => archive.of_window(window, &filter, from, limit)?,
                None => (Vec::new(), None),
            };
            let later = window.iter().flat_map(|window| window.task.parts()).map(|(part, _)| part.seq);
            let next = next.map(|from| (step, from)).or(later.filter(|&seq| seq > step).min().map(|step| (step, 0)));
            let next = next.map(|(step, from)| (nth, (step - task) << 32 | u64::from(from)));
            let next = next.or((usize::from(nth) + 1 < filter.tasks.len()).then_some((nth + 1, 0)));
            Ok(Page { items, next: next.map(|next| From::Ended(Some(next))) })
        })
        .await
    }
}

impl Archive {
    /// The matching jobs from position `from` on, and the position at which the step goes on.
    fn of_window(
        &self,
        window: &Window,
        filter: &Filter,
        from: u32,
        limit: usize,
    ) -> Result<(Vec<v1::JobView>, Option<u32>), Fault> {
        let ((step, class), mut items, mut bytes) = (&window.step, Vec::new(), 0);
        let stored = Peeked::stored(self.store.clone());
        for at in window.positions.start.max(from)..window.positions.end {
            if items.len() >= limit || bytes >= STEP_BYTES {
                return Ok((items, Some(at)));
            }
            let seq = step.first() + u64::from(at);
            let mut item = match window.records.get(&at) {
                Some(record) => self.matching_job(filter, seq, record.clone())?,
                None if window.unmade.binary_search(&at).is_ok() && filter.class(class, 0) => {
                    let view = || views::unmade_job(self.shard, (window.task.task.seq, step), class, seq, &self.meta);
                    filter.state(step.unmade(seq).state).then(view).filter(|job| filter.end(job.ended_ms, None))
                }
                None => None,
            };
            item.iter_mut().try_for_each(|job| stored.add_lost_output(job))?;
            bytes += item.as_ref().map_or(0, |job| job.encoded_len());
            items.extend(item);
        }
        Ok((items, Some(window.positions.end).filter(|&end| end < step.jobs)))
    }

    /// The ended ones of the filter's tasks, after the given number.
    pub(super) fn tasks_by_id(
        &self,
        filter: &Filter,
        after: Option<Position>,
        limit: usize,
    ) -> Result<Page<v1::TaskView>, Fault> {
        let (mut page, mut last) = (Page::default(), after.map_or(0, |(_, seq)| seq));
        for (looked, &seq) in filter.tasks[filter.tasks.partition_point(|&seq| seq <= last)..].iter().enumerate() {
            if page.items.len() == limit || looked == STEP_IDS {
                page.next = Some(From::Ended(Some((0, last))));
                break;
            }
            last = seq;
            if let Some((_, record)) =
                self.store.ended(EndedKind::Task, seq, 0..=u16::MAX).map_err(error::Error::into_fault)?
            {
                page.items.extend(self.matching_task(filter, seq, record)?);
            }
        }
        Ok(page)
    }
}
