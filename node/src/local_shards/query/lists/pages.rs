//! Pages of a listing: of live jobs and tasks, and of archive records.

use crate::local_shards::calls::{From, Page, View};
use crate::local_shards::query::{STEP_BYTES, STEP_VIEWS};
use crate::model::views;
use bytes::Bytes;
use moso_proto::v1;
use moso_queue::leader::select::{Filter, STEP_JOBS};
use moso_queue::meta::MetaView;
use moso_queue::records::job::Job;
use moso_queue::records::task::Task;
use moso_queue::{Fault, Machine};
use std::borrow::Cow;

pub(super) fn live_tasks(
    machine: &Machine,
    filter: &Filter,
    start: u64,
    limit: usize,
    meta: &MetaView,
) -> Page<v1::TaskView> {
    let mut page = Page::default();
    if !filter.may_match_live(machine) {
        return page;
    }
    for (seen, task) in machine.tasks_from(start).enumerate() {
        if seen == STEP_JOBS || page.items.len() == limit.min(STEP_VIEWS) {
            page.next = Some(From::Live(task.seq));
            break;
        }
        if filter.live_task(machine, &task) {
            page.items.push(views::live_task(machine, &task, meta));
        }
    }
    page
}

pub(super) fn live_page(
    machine: &Machine,
    filter: &Filter,
    start: u64,
    limit: usize,
    meta: &MetaView,
) -> Page<v1::JobView> {
    let tasks = filter.records(machine, start);
    let mut page = Page::default();
    if !filter.may_match_live(machine) {
        return page;
    }
    for (seen, (seq, task, job)) in tasks.flat_map(|task| live_jobs(machine, filter, task, start)).enumerate() {
        if seen == STEP_JOBS || page.items.len() == limit.min(STEP_VIEWS) {
            page.next = Some(From::Live(seq));
            break;
        }
        match job {
            Some(job) if filter.job(machine, job) => {
                page.items.push(views::live_job(machine, job, meta));
            }
            None if filter.rest(machine, &task) => {
                page.items.push(views::live_unmade_job(machine, &task, seq, meta));
            }
            _ => {}
        }
    }
    page
}

/// A task's live jobs from number `start`, in order. Array jobs that were never leased have no record. They are
/// all alike, so if they do not match the filter, only the first is returned, and counts towards the caller's work.
pub(super) fn live_jobs<'a>(
    machine: &'a Machine,
    filter: &Filter,
    task: Cow<'a, Task>,
    start: u64,
) -> impl Iterator<Item = (u64, Cow<'a, Task>, Option<&'a Job>)> + use<'a> {
    let (first, start) = (task.first(), start.max(task.first()));
    let end = first + u64::from(task.jobs);
    let mut made = machine.jobs().from(start).take_while(move |job| job.seq < end).peekable();
    let ranges =
        task.rest.clone().into_iter().map(move |(a, b)| (first + u64::from(a)).max(start)..first + u64::from(b));
    let mut unmade = ranges
        .flatten()
        .take(if !task.rest.is_empty() && filter.rest(machine, &task) { usize::MAX } else { 1 })
        .peekable();
    std::iter::from_fn(move || {
        let next = unmade.peek().copied();
        match made.next_if(|job| next.is_none_or(|seq| job.seq < seq)) {
            Some(job) => Some((job.seq, task.clone(), Some(job))),
            None => unmade.next().map(|seq| (seq, task.clone(), None)),
        }
    })
}

/// Builds a page of archive records: day, number, and bytes. `more`: the list goes on after them. `view` returns `None`
/// for records to skip.
pub(super) fn ended_page<V: View>(
    rows: impl IntoIterator<Item = (u16, u64, Bytes)>,
    mut more: bool,
    limit: usize,
    view: impl Fn(u64, Bytes) -> Result<Option<V>, Fault>,
) -> Result<Page<V>, Fault> {
    let (mut page, mut page_bytes, mut last) = (Page::default(), 0, None);
    for (day, seq, bytes) in rows {
        last = Some((day, seq));
        let Some(item) = view(seq, bytes)? else { continue };
        page_bytes += item.encoded_len();
        page.items.push(item);
        if page.items.len() == limit || page_bytes >= STEP_BYTES {
            more = true;
            break;
        }
    }
    page.next = more.then_some(From::Ended(last));
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_goes_on_where_few_archived_jobs_match() {
        let rows = |count: u64| (0..count).map(|seq| (9, seq, Bytes::new()));
        let page = |more, wanted| {
            let view = |seq, _| Ok((seq < wanted).then(v1::JobView::default));
            let page = ended_page(rows(10), more, 3, view).unwrap();
            (page.items.len(), page.next)
        };
        assert_eq!(page(true, 2), (2, Some(From::Ended(Some((9, 9))))));
        assert_eq!(page(false, 2), (2, None));
        assert_eq!(page(false, 5), (3, Some(From::Ended(Some((9, 2))))));
    }
}
