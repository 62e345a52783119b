//! Lists and counts jobs by their kind and their error.

use crate::net::pool::Node;
use crate::net::stubs::{jobs, selections};
use crate::{Client, Result};
use moso_proto::ListOrder;
use moso_proto::v1::{FailureGroups, JobList, ListRequest, Selection, SelectionPage, TaskList};
use tonic::{Request, Response, Status};

impl Client {
    /// Like [`list_jobs`](Self::list_jobs), with a kind or a failure.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn list_selected_jobs(&self, request: SelectionPage) -> Result<JobList> {
        let ask = |node, call: Request<SelectionPage>| async move {
            if is_plain(call.get_ref()) {
                jobs(&node).list_jobs(call.map(plain)).await
            } else {
                selections(&node).list_selected_jobs(call).await
            }
        };
        self.page(request, ask, |page: &JobList| (page.jobs.len(), &page.cursor)).await
    }

    /// Like [`list_tasks`](Self::list_tasks), with a kind.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn list_selected_tasks(&self, request: SelectionPage) -> Result<TaskList> {
        let ask = |node, call: Request<SelectionPage>| async move {
            if is_plain(call.get_ref()) {
                jobs(&node).list_tasks(call.map(plain)).await
            } else {
                selections(&node).list_selected_tasks(call).await
            }
        };
        self.page(request, ask, |page: &TaskList| (page.tasks.len(), &page.cursor)).await
    }

    /// Skips the pages that a node has sent empty, because its search reached the deadline.
    async fn page<T, F>(
        &self,
        mut request: SelectionPage,
        ask: impl Fn(Node, Request<SelectionPage>) -> F,
        parts: fn(&T) -> (usize, &String),
    ) -> Result<T>
    where
        F: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        let attempt = |node, call| {
            let page = Box::pin(ask(node, self.allow_partial(call)));
            async move { page.await.inspect(|page| self.note_missing(page)) }
        };
        loop {
            let page = self.call(None, request.clone(), attempt).await?;
            match parts(&page) {
                (0, next) if !next.is_empty() && request.cursor != ListOrder::Newest.first_cursor() => {
                    request.cursor.clone_from(next)
                }
                _ => return Ok(page),
            }
        }
    }

    /// Groups failed jobs by their error.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn group_failures(&self, selection: Selection) -> Result<FailureGroups> {
        self.call(None, selection, |node, call| async move { selections(&node).group_failures(call).await }).await
    }
}

fn is_plain(request: &SelectionPage) -> bool {
    request.selection.as_ref().is_none_or(Selection::is_plain)
}

fn plain(SelectionPage { selection, limit, cursor }: SelectionPage) -> ListRequest {
    ListRequest { selector: selection.and_then(|selection| selection.selector), limit, cursor }
}
