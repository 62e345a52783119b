//! Lists of jobs and tasks: single pages, and streams that fetch their pages as they are read.

use crate::client::Client;
use crate::error::Result;
use crate::net::pool::Node;
use crate::net::stubs::jobs;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use moso_proto::ListOrder;
use moso_proto::v1::{JobList, JobView, ListRequest, Selector, TaskList, TaskView};
use std::cmp::Reverse;
use std::collections::HashMap;
use tonic::{Request, Response, Status};

/// Entries of the first page. Each further page is ten times as long, so the cost follows what the caller reads.
const PAGE_FIRST: u32 = 128;
/// Maximum number of entries in a page; nodes return no more.
const PAGE_MAX: u32 = 10_000;

impl Client {
    /// A page of the jobs that match a selector. Pass the reply's `cursor` to get the next page; it is empty on the
    /// last one.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn list_jobs(&self, request: ListRequest) -> Result<JobList> {
        self.page(request, |node, call| async move { jobs(&node).list_jobs(call).await }, job_page).await
    }

    /// A page of the tasks that match a selector. Pages work as in [`list_jobs`](Self::list_jobs).
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn list_tasks(&self, request: ListRequest) -> Result<TaskList> {
        let ask = |node, call| async move { jobs(&node).list_tasks(call).await };
        self.page(request, ask, |page: &TaskList| (page.tasks.len(), &page.cursor, &page.missing_shards)).await
    }

    /// The task that a selector names, for example by a key, or else the first that it matches.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn find_task(&self, selector: Selector) -> Result<Option<TaskView>> {
        Ok(self.list_tasks(ListRequest::first_page(selector, ListOrder::ByShard, 1)).await?.tasks.pop())
    }

    /// The newest task with this [key](moso_proto::v1::Steps::key). An empty owner stands for the caller.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn task_with_key(&self, owner: &str, key: &str) -> Result<Option<TaskView>> {
        // Without a key, the selector would match any task.
        if key.is_empty() {
            return Ok(None);
        }
        self.find_task(Selector { owner: owner.into(), key: key.into(), ..Selector::default() }).await
    }

    /// Skips the pages that a node has sent empty, because its search reached the deadline.
    async fn page<T, F>(
        &self,
        mut request: ListRequest,
        ask: impl Fn(Node, Request<ListRequest>) -> F,
        parts: fn(&T) -> (usize, &str, &[u32]),
    ) -> Result<T>
    where
        F: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        request.partial |= self.missing.is_some();
        let is_single_page = request.order() == ListOrder::Newest && request.cursor.is_empty();
        loop {
            let page = self.call(None, request.clone(), |node, call| Box::pin(ask(node, call))).await?;
            let (entries, next, missing) = parts(&page);
            self.note_missing(missing);
            if entries > 0 || next.is_empty() || is_single_page {
                return Ok(page);
            }
            request.cursor = next.to_owned();
        }
    }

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
        let client = self.clone();
        let jobs = paged(selector, ListOrder::Complete, move |request| {
            let client = client.clone();
            async move { client.list_jobs(request).await.map(|page| (page.jobs, page.cursor)) }
        });
        distinct(jobs, |job: &JobView| job.job_id)
    }

    /// The attempts that match a selector and ended at this Unix time in ms or later, except for last ones that their
    /// job's own view tells in full. Each is a view of its job as that attempt left it, without output. The stream ends
    /// after its first error.
    pub fn stream_attempts(&self, selector: Selector, from_ms: u64) -> BoxStream<'static, Result<JobView>> {
        let (client, ended_from_ms) = (self.clone(), selector.ended_from_ms.max(from_ms));
        paged(Selector { ended_from_ms, ..selector }, ListOrder::ByShard, move |request| {
            let (client, ask) = (client.clone(), |node, call| async move { jobs(&node).list_attempts(call).await });
            async move { client.page(request, ask, job_page).await.map(|page| (page.jobs, page.cursor)) }
        })
    }

    /// All tasks that match a selector. The stream ends after its first error.
    pub fn stream_tasks(&self, selector: Selector) -> BoxStream<'static, Result<TaskView>> {
        self.stream_tasks_in(selector, ListOrder::ByShard)
    }

    /// Like [`stream_tasks`](Self::stream_tasks), in another order.
    pub fn stream_tasks_in(&self, selector: Selector, order: ListOrder) -> BoxStream<'static, Result<TaskView>> {
        let client = self.clone();
        let tasks = paged(selector, order, move |request| {
            let client = client.clone();
            async move { client.list_tasks(request).await.map(|page| (page.tasks, page.cursor)) }
        });
        distinct(tasks, |task: &TaskView| task.task_id)
    }

    /// The `limit` newest tasks that match a selector, newest first, and whether there may be older ones. The maximum
    /// is 10,000 tasks. The search is limited too, so there may be older ones although it has found fewer than `limit`.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn newest_tasks(&self, selector: Selector, limit: u32) -> Result<(Vec<TaskView>, bool)> {
        let request = ListRequest::first_page(selector, ListOrder::Newest, limit.saturating_add(1));
        let TaskList { mut tasks, cursor, .. } = self.list_tasks(request).await?;
        let is_cut = tasks.len() >= PAGE_MAX as usize || !cursor.is_empty();
        let has_older = keep_newest(&mut tasks, limit as usize) || is_cut;
        Ok((tasks, has_older))
    }
}

fn job_page(page: &JobList) -> (usize, &str, &[u32]) {
    (page.jobs.len(), &page.cursor, &page.missing_shards)
}

/// The entries of all pages. `fetch` returns a page's entries and the cursor of the next page.
fn paged<T, F>(
    selector: Selector,
    order: ListOrder,
    fetch: impl Fn(ListRequest) -> F + Send + 'static,
) -> BoxStream<'static, Result<T>>
where
    T: Send + 'static,
    F: Future<Output = Result<(Vec<T>, String)>> + Send + 'static,
{
    let first = ListRequest::first_page(selector, order, PAGE_FIRST);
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
        (paged(Selector::default(), ListOrder::ByShard, fetch), limits)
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
        let failing = paged::<u32, _>(Selector::default(), ListOrder::ByShard, |_| async { Err(Error::invalid("no")) });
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
