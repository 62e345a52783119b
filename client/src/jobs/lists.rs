//! Long lists of jobs and tasks as streams, which fetch their pages as they are read.

use crate::client::Client;
use crate::error::Result;
use crate::net::stubs::attempts;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use moso_proto::ListOrder;
use moso_proto::v1::{JobList, JobView, ListAttemptsRequest, ListRequest, Selector, TaskList, TaskView};
use moso_proto::v1::{Selection, SelectionPage};
use std::cmp::Reverse;
use std::collections::HashMap;

/// Entries of the first page. Each further page is ten times as long, so the cost follows what the caller reads.
const PAGE_FIRST: u32 = 128;
/// Maximum number of entries in a page; nodes return no more.
const PAGE_MAX: u32 = 10_000;

impl Client {
    /// All jobs that match a selector, each at most once. The stream ends after its first error.
    ///
    /// Unless the selector names tasks or jobs, the stream omits array jobs that ended without ever starting, and may
    /// omit jobs that are retried while it is read.
    ///
    /// ```no_run
    /// use futures::TryStreamExt;
    /// use moso_client::v1::Selector;
    ///
    /// # async fn example(client: moso_client::Client) -> moso_client::Result<()> {
    /// let mut failed = client.stream_jobs(Selector { states: vec!["failed".into()], ..Selector::default() });
    /// while let Some(job) = failed.try_next().await? {
    ///     println!("job {} ended with exit code {}", job.job_id, job.exit_code);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn stream_jobs(&self, selector: Selector) -> BoxStream<'static, Result<JobView>> {
        self.stream_selected_jobs(selector.into())
    }

    /// Like [`stream_jobs`](Self::stream_jobs), with a kind or a failure.
    pub fn stream_selected_jobs(&self, selection: Selection) -> BoxStream<'static, Result<JobView>> {
        let client = self.clone();
        let jobs = paged(Selector::default(), move |request| {
            let (client, request) =
                (client.clone(), SelectionPage { selection: Some(selection.clone()), ..request.into() });
            async move { client.page_with_repeats(request).await.map(|page| (page.jobs, page.cursor)) }
        });
        distinct(jobs, |job: &JobView| job.job_id)
    }

    /// Like [`list_jobs`](Self::list_jobs), but it misses no job of the selector's tasks that is retried during the
    /// listing. In return, live jobs may come twice. [`stream_jobs`](Self::stream_jobs) drops the repeats.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn list_jobs_with_repeats(&self, request: ListRequest) -> Result<JobList> {
        self.page_with_repeats(request.into()).await
    }

    async fn page_with_repeats(&self, mut request: SelectionPage) -> Result<JobList> {
        let selector = request.selection.as_ref().and_then(|selection| selection.selector.as_ref());
        if request.cursor.is_empty() && selector.is_some_and(|selector| !selector.tasks.is_empty()) {
            request.cursor = ListOrder::Complete.first_cursor().into();
        }
        self.list_selected_jobs(request).await
    }

    /// The attempts that match a selector and ended on the day of this Unix time in ms or later, except for last ones
    /// that their job's own view tells in full. Each is a view of its job as that attempt left it, without output.
    /// The stream ends after its first error.
    pub fn stream_attempts(&self, selector: Selector, from_ms: u64) -> BoxStream<'static, Result<JobView>> {
        let client = self.clone();
        paged(selector, move |ListRequest { selector, limit, cursor }| {
            let (client, request) = (client.clone(), ListAttemptsRequest { selector, limit, cursor, from_ms });
            async move { client.list_attempts(request).await.map(|page| (page.jobs, page.cursor)) }
        })
    }

    async fn list_attempts(&self, request: ListAttemptsRequest) -> Result<JobList> {
        self.call(None, request, |node, call| async move {
            attempts(&node).list_attempts(self.allow_partial(call)).await.inspect(|page| self.note_missing(page))
        })
        .await
    }

    /// All tasks that match a selector. The stream ends after its first error.
    pub fn stream_tasks(&self, selector: Selector) -> BoxStream<'static, Result<TaskView>> {
        self.stream_selected_tasks(selector.into())
    }

    /// Like [`stream_tasks`](Self::stream_tasks), with a kind.
    pub fn stream_selected_tasks(&self, selection: Selection) -> BoxStream<'static, Result<TaskView>> {
        let client = self.clone();
        let tasks = paged(Selector::default(), move |request| {
            let (client, request) =
                (client.clone(), SelectionPage { selection: Some(selection.clone()), ..request.into() });
            async move { client.list_selected_tasks(request).await.map(|page| (page.tasks, page.cursor)) }
        });
        distinct(tasks, |task: &TaskView| task.task_id)
    }

    /// The `limit` newest tasks that match a selector, newest first, and whether there may be older ones. The maximum
    /// is 10,000 tasks. The search is limited too, so there may be older ones although it has found fewer than `limit`.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn newest_tasks(&self, selector: Selector, limit: u32) -> Result<(Vec<TaskView>, bool)> {
        self.newest_selected_tasks(selector.into(), limit).await
    }

    /// Like [`newest_tasks`](Self::newest_tasks), with a kind.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn newest_selected_tasks(&self, selection: Selection, limit: u32) -> Result<(Vec<TaskView>, bool)> {
        let cursor = ListOrder::Newest.first_cursor().into();
        let request = SelectionPage { selection: Some(selection), limit: limit.saturating_add(1), cursor };
        let TaskList { mut tasks, cursor } = self.list_selected_tasks(request).await?;
        let is_cut = tasks.len() >= PAGE_MAX as usize || !cursor.is_empty();
        let has_older = keep_newest(&mut tasks, limit as usize) || is_cut;
        Ok((tasks, has_older))
    }
}

/// The entries of all pages. `fetch` returns a page's entries and the cursor of the next page.
fn paged<T, F>(selector: Selector, fetch: impl Fn(ListRequest) -> F + Send + 'static) -> BoxStream<'static, Result<T>>
where
    T: Send + 'static,
    F: Future<Output = Result<(Vec<T>, String)>> + Send + 'static,
{
    let first = ListRequest { selector: Some(selector), limit: PAGE_FIRST, cursor: String::new() };
    let pages = stream::try_unfold(Some(first), move |request: Option<ListRequest>| {
        let page = request.map(|request| (fetch(request.clone()), request));
        async move {
            let Some((page, request)) = page else { return Result::Ok(None) };
            let (entries, cursor) = page.await?;
            let limit = (request.limit * 10).min(PAGE_MAX);
            let next = (!cursor.is_empty()).then_some(ListRequest { limit, cursor, ..request });
            Ok(Some((stream::iter(entries).map(Ok), next)))
        }
    });
    pages.try_flatten().fuse().boxed()
}

/// Drops repeated entries. A shard lists its live entries before the ended ones, so one that ends meanwhile comes twice.
fn distinct<T: Send + 'static>(
    entries: BoxStream<'static, Result<T>>,
    id: fn(&T) -> u64,
) -> BoxStream<'static, Result<T>> {
    // IDs are mostly consecutive, so a sparse bitmap stays small even for millions of entries.
    let mut seen: HashMap<u64, u64> = HashMap::new();
    let is_new = move |entry: &T| {
        let (word, bit) = (seen.entry(id(entry) / 64).or_default(), 1_u64 << (id(entry) % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        std::future::ready(is_new)
    };
    entries.try_filter(is_new).boxed()
}

/// Sorts the newest tasks first and drops those beyond the limit. Returns whether it dropped any.
fn keep_newest(tasks: &mut Vec<TaskView>, limit: usize) -> bool {
    tasks.sort_by_key(|task| Reverse((task.created_ms, task.task_id)));
    let has_older = tasks.len() > limit;
    tasks.truncate(limit);
    has_older
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Error;
    use std::sync::mpsc;

    /// The numbers below `end` in pages, of which the second is empty, and the limits that were asked for.
    fn numbers(end: u32) -> (BoxStream<'static, Result<u32>>, mpsc::Receiver<u32>) {
        let (asked, limits) = mpsc::channel();
        let fetch = move |request: ListRequest| {
            asked.send(request.limit).unwrap();
            let first: u32 = request.cursor.parse().unwrap_or(0);
            let next = if request.limit == 10 * PAGE_FIRST { first } else { (first + request.limit).min(end) };
            let cursor = if next == end { String::new() } else { next.to_string() };
            async move { Ok(((first..next).collect(), cursor)) }
        };
        (paged(Selector::default(), fetch), limits)
    }

    #[tokio::test]
    async fn a_stream_has_the_entries_of_all_pages() {
        let (all, limits) = numbers(25_000);
        assert_eq!(all.try_collect::<Vec<_>>().await.unwrap(), (0..25_000).collect::<Vec<_>>());
        assert_eq!(limits.try_iter().collect::<Vec<_>>(), [128, 1_280, 10_000, 10_000, 10_000]);
    }

    #[tokio::test]
    async fn pages_that_nobody_reads_are_not_fetched() {
        let (all, limits) = numbers(25_000);
        assert_eq!(all.take(101).count().await, 101);
        assert_eq!(limits.try_iter().count(), 1);
    }

    #[tokio::test]
    async fn a_stream_ends_after_an_error() {
        let failing = paged::<u32, _>(Selector::default(), |_| async { Err(Error::invalid("no")) });
        assert_eq!(failing.map(|entry| entry.is_err()).collect::<Vec<_>>().await, [true]);
    }

    #[tokio::test]
    async fn an_entry_that_comes_twice_is_listed_once() {
        let entries = stream::iter([1_u64, 2, 65, 2, 0, 65]).map(Ok).boxed();
        assert_eq!(distinct(entries, |id| *id).try_collect::<Vec<_>>().await.unwrap(), [1, 2, 65, 0]);
    }

    #[test]
    fn the_newest_tasks_are_kept() {
        let task = |(task_id, created_ms)| TaskView { task_id, created_ms, ..TaskView::default() };
        let mut tasks = [(1, 10), (2, 30), (9, 20), (10, 20)].map(task).to_vec();
        assert!(keep_newest(&mut tasks, 3));
        assert_eq!(tasks.iter().map(|task| task.task_id).collect::<Vec<_>>(), [2, 10, 9]);
        assert!(!keep_newest(&mut tasks, 3));
    }
}
