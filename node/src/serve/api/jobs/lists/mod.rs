//! Lists of jobs and tasks.

mod complete;
pub(super) mod merge;
mod newest;
mod partial;

use super::{JobsApi, PAGE, PAGE_MAX, task_files};
use crate::serve::api::caller::caller;
use crate::serve::api::selector::{Of, read_cursor, write_cursor};
use crate::serve::gate::call::Call;
use crate::shards::calls::{From, List, ListNewest, Page, Read, View};
use crate::shards::query::ShardCall;
use moso_proto::{ListOrder, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::{Principal, redact};
use moso_store::keys::EndedKind;
use partial::{Deadline, Missing};
use std::marker::PhantomData;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// A page ends once it exceeds this size, bytes. Ended jobs include their output.
const PAGE_BYTES_MAX: usize = 4 << 20;

impl JobsApi {
    pub(super) async fn job_page(&self, request: Request<v1::SelectionPage>) -> Result<Response<v1::JobList>, Status> {
        let who = caller(&request)?;
        Ok(self.page::<v1::JobView>(&who, request).await?.map(|(mut jobs, cursor)| {
            jobs.iter_mut().filter(|job| !who.may_read(&job.owner, &job.group)).for_each(redact);
            v1::JobList { jobs, cursor }
        }))
    }

    pub(super) async fn task_page(
        &self,
        request: Request<v1::SelectionPage>,
    ) -> Result<Response<v1::TaskList>, Status> {
        let who = caller(&request)?;
        Ok(self
            .page::<v1::TaskView>(&who, request)
            .await?
            .map(|(tasks, cursor)| task_files::list_for(&who, v1::TaskList { tasks, cursor })))
    }

    async fn page<V: View>(
        &self,
        who: &Principal,
        request: Request<v1::SelectionPage>,
    ) -> Result<Response<(Vec<V>, String)>, Status>
    where
        List<V>: ShardCall<Reply = Page<V>> + Read,
        ListNewest<V>: ShardCall<Reply = Page<V>> + Read,
    {
        let (call, deadline) = (request.extensions().get::<Arc<Call>>().cloned(), Deadline::of(&request));
        let mut missing = Missing::allowed_by(&request, &self.router.node_state.health);
        let listed = self.list_without::<V>(who, request.into_inner(), &mut missing, deadline).await;
        made(call, &listed);
        self.answer(listed).map(|reply| missing.add_to(reply))
    }

    /// Lists jobs or tasks from one shard after the other, until the page is full.
    pub(crate) async fn list<V: View>(&self, request: v1::ListRequest) -> Result<(Vec<V>, String), Fault>
    where
        List<V>: ShardCall<Reply = Page<V>> + Read,
        ListNewest<V>: ShardCall<Reply = Page<V>> + Read,
    {
        self.list_without::<V>(&Principal::default(), request.into(), &mut Missing::default(), Deadline::default())
            .await
    }

    /// A page of the selected jobs, whose private parts the caller must not pass on.
    pub(super) async fn unredacted_jobs(
        &self,
        who: &Principal,
        page: v1::SelectionPage,
    ) -> Result<(Vec<v1::JobView>, String), Fault> {
        self.list_without(who, page, &mut Missing::default(), Deadline::default()).await
    }

    async fn list_without<V: View>(
        &self,
        who: &Principal,
        request: v1::SelectionPage,
        missing: &mut Missing,
        deadline: Deadline,
    ) -> Result<(Vec<V>, String), Fault>
    where
        List<V>: ShardCall<Reply = Page<V>> + Read,
        ListNewest<V>: ShardCall<Reply = Page<V>> + Read,
    {
        let of = if V::KIND == EndedKind::Task { Of::Tasks } else { Of::Jobs };
        let mut scope = self.scope_of(&request.selection.unwrap_or_default(), of, who).await?;
        missing.take_from(&mut scope.filters);
        let limit = if request.limit == 0 { PAGE } else { request.limit.min(PAGE_MAX) } as usize;
        let (order, cursor) = match ListOrder::split(&request.cursor) {
            // Tasks have no such order, so the cursor is refused below.
            (ListOrder::Complete, _) if of == Of::Tasks => (ListOrder::ByShard, request.cursor.as_str()),
            split => split,
        };
        // Jobs that are named by their numbers are looked up, however old they are.
        if order == ListOrder::Newest && scope.filters.values().all(|filter| filter.jobs.is_empty()) {
            return newest::list::<V>(&self.router, scope, limit).await;
        }
        let is_complete = order == ListOrder::Complete;
        let prefix = if is_complete { order.first_cursor() } else { "" };
        let cursor_at = |shard: u16, from: From| format!("{prefix}{}", write_cursor(shard, from));
        let (mut shard, mut from) = read_cursor(cursor)?;
        let mut items = Vec::new();
        let mut bytes = 0;
        while let Some((&next, filter)) = scope.filters.range(shard..).next() {
            if next != shard {
                (shard, from) = (next, from.start());
            }
            let live = if is_complete { complete::live_part(filter, from) } else { None };
            let next_part = live.is_some().then_some(From::InTask(0, 0));
            let filter = live.unwrap_or_else(|| filter.clone());
            let call = List::<V> { filter, from, limit: limit - items.len(), of: PhantomData };
            let page = self.router.query(shard, &call).await?;
            bytes += page.items.iter().map(V::encoded_len).sum::<usize>();
            items.extend(page.items);
            let full = items.len() >= limit || bytes >= PAGE_BYTES_MAX || deadline.is_near();
            match page.next.or(next_part) {
                Some(next) if full => return Ok((items, cursor_at(shard, next))),
                Some(next) => from = next,
                None if full => return Ok((items, cursor_at(shard + 1, from.start()))),
                None => (shard, from) = (shard + 1, from.start()),
            }
        }
        Ok((items, String::new()))
    }
}

/// Shrinks the memory reserved for a page to what it needs, because the client may not read it for some time.
fn made<V: View>(call: Option<Arc<Call>>, page: &Result<(Vec<V>, String), Fault>) {
    let items = page.as_ref().map_or(0, |(items, _)| items.iter().map(V::encoded_len).sum::<usize>());
    if let Some(call) = call {
        // The messages take about twice as much memory as the encoded reply, which exists at the same time.
        call.made(3 * items);
    }
}
