//! Lists of jobs and tasks.

mod complete;
pub(super) mod merge;
mod newest;
mod partial;
mod with_steps;

use super::{JobsApi, PAGE, PAGE_MAX, task_files};
use crate::coordination::successors;
use crate::local_shards::calls::{From, List, ListNewest, Page, Read, View};
use crate::local_shards::query::ShardCall;
use crate::serve::api::caller::caller;
use crate::serve::api::selector::{Of, Scope, read_cursor, write_cursor};
use crate::serve::gate::call::Call;
use crate::serve::status::invalid;
use futures::{StreamExt as _, stream};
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
/// Maximum number of tasks whose upstream tasks are read at a time.
const DESCRIBED_AT_ONCE: usize = 32;

impl JobsApi {
    pub(super) async fn job_page(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::JobList>, Status> {
        let (who, call, deadline) = (caller(&request)?, request.extensions().get().cloned(), Deadline::of(&request));
        let mut missing = Missing::allowed_by(request.get_ref(), &self.router.node_state.health);
        let listed = self.list_without::<v1::JobView>(&who, request.into_inner(), &mut missing, deadline).await;
        made(call, &listed);
        self.answer(listed.map(|(mut jobs, cursor)| {
            jobs.iter_mut().filter(|job| !who.may_read(&job.owner, &job.group)).for_each(redact);
            v1::JobList { jobs, cursor, missing_shards: missing.into_shards() }
        }))
    }

    /// Attempts are views of jobs, so they share the paging, permissions and memory accounting of job lists.
    pub(super) async fn attempt_page(
        &self,
        mut request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::JobList>, Status> {
        match attempts_cursor(request.get_ref()) {
            Ok(cursor) => request.get_mut().cursor = cursor,
            Err(fault) => return self.answer(Err(fault)),
        }
        self.job_page(request).await
    }

    pub(super) async fn task_page(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::TaskList>, Status> {
        let (who, call, deadline) = (caller(&request)?, request.extensions().get().cloned(), Deadline::of(&request));
        let mut missing = Missing::allowed_by(request.get_ref(), &self.router.node_state.health);
        let listed = self.tasks_without(&who, request.into_inner(), &mut missing, deadline).await;
        made(call, &listed);
        let missing_shards = missing.into_shards();
        self.answer(
            listed.map(|(tasks, cursor)| task_files::list_for(&who, v1::TaskList { tasks, cursor, missing_shards })),
        )
    }

    /// A page of tasks, whose private parts the caller must not pass on.
    pub(crate) async fn unredacted_tasks(&self, request: v1::ListRequest) -> Result<v1::TaskList, Fault> {
        let (who, mut missing) = (Principal::default(), Missing::default());
        let (tasks, cursor) = self.tasks_without(&who, request, &mut missing, Deadline::default()).await?;
        Ok(v1::TaskList { tasks, cursor, missing_shards: Vec::new() })
    }

    async fn tasks_without(
        &self,
        who: &Principal,
        request: v1::ListRequest,
        missing: &mut Missing,
        deadline: Deadline,
    ) -> Result<(Vec<v1::TaskView>, String), Fault> {
        let selector = request.selector.as_ref();
        // Only tasks with steps have keys, and their index outlasts the archive.
        if order_of(&request)? == ListOrder::WithSteps || selector.is_some_and(|selector| !selector.key.is_empty()) {
            return self.list_with_steps(who, request, missing).await;
        }
        let is_by_id = selector.is_some_and(|selector| !selector.tasks.is_empty());
        let (mut tasks, cursor) = self.list_without(who, request, missing, deadline).await?;
        if is_by_id {
            let described: Vec<_> = tasks.iter_mut().map(|task| successors::describe(&self.router, task)).collect();
            stream::iter(described).buffer_unordered(DESCRIBED_AT_ONCE).count().await;
        }
        Ok((tasks, cursor))
    }

    /// Lists jobs or tasks from one shard after the other, until the page is full.
    pub(crate) async fn list<V: View>(&self, request: v1::ListRequest) -> Result<(Vec<V>, String), Fault>
    where
        List<V>: ShardCall<Reply = Page<V>> + Read,
        ListNewest<V>: ShardCall<Reply = Page<V>> + Read,
    {
        self.list_without::<V>(&Principal::default(), request, &mut Missing::default(), Deadline::default()).await
    }

    /// A page of the selected jobs, whose private parts the caller must not pass on.
    pub(super) async fn unredacted_jobs(
        &self,
        who: &Principal,
        page: v1::ListRequest,
    ) -> Result<(Vec<v1::JobView>, String), Fault> {
        self.list_without(who, page, &mut Missing::default(), Deadline::default()).await
    }

    async fn list_without<V: View>(
        &self,
        who: &Principal,
        request: v1::ListRequest,
        missing: &mut Missing,
        deadline: Deadline,
    ) -> Result<(Vec<V>, String), Fault>
    where
        List<V>: ShardCall<Reply = Page<V>> + Read,
        ListNewest<V>: ShardCall<Reply = Page<V>> + Read,
    {
        let of = if V::KIND == EndedKind::Task { Of::Tasks } else { Of::Jobs };
        let (order, limit) = (order_of(&request)?, page_size(&request));
        match (order, of) {
            (ListOrder::Complete, Of::Tasks) => return Err(invalid("only jobs can be listed in the complete order")),
            (ListOrder::WithSteps, _) => {
                return Err(invalid("only tasks can be listed in the order of those with steps"));
            }
            _ => {}
        }
        let mut scope = self.scope_of_list(who, request.selector.unwrap_or_default(), of).await?;
        missing.take_from(&mut scope.filters);
        // Jobs that are named by their numbers are looked up, however old they are.
        let names_jobs = scope.filters.values().any(|filter| !filter.jobs.is_empty());
        if order == ListOrder::Newest && request.cursor.is_empty() && !names_jobs {
            return newest::list::<V>(&self.router, scope, limit).await;
        }
        let is_complete = order == ListOrder::Complete;
        let (mut shard, mut from) = read_cursor(&request.cursor)?;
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
                Some(next) if full => return Ok((items, write_cursor(shard, next))),
                Some(next) => from = next,
                None if full => return Ok((items, write_cursor(shard + 1, from.start()))),
                None => (shard, from) = (shard + 1, from.start()),
            }
        }
        Ok((items, String::new()))
    }

    async fn scope_of_list(&self, who: &Principal, selector: v1::Selector, of: Of) -> Result<Scope, Fault> {
        match self.resolve(who, selector).await? {
            Some(selector) => self.scope_of(&selector, of, who).await,
            None => Ok(Scope { filters: Default::default(), by_id: true }),
        }
    }
}

fn order_of(request: &v1::ListRequest) -> Result<ListOrder, Fault> {
    request.order.try_into().map_err(|_| invalid(format!("{} is not a known value of order", request.order)))
}

fn page_size(request: &v1::ListRequest) -> usize {
    (if request.limit == 0 { PAGE } else { request.limit.min(PAGE_MAX) }) as usize
}

/// The cursor at which a page of attempts starts.
fn attempts_cursor(request @ v1::ListRequest { selector, cursor, .. }: &v1::ListRequest) -> Result<String, Fault> {
    if order_of(request)? != ListOrder::ByShard {
        return Err(invalid("attempts can only be listed by shard"));
    }
    let from_ms = selector.as_ref().map_or(0, |selector| selector.ended_from_ms);
    match read_cursor(cursor)? {
        (shard, _) if cursor.is_empty() => Ok(write_cursor(shard, From::attempts_since(from_ms))),
        (_, From::Attempts { .. }) => Ok(cursor.clone()),
        _ => Err(invalid(format!("the cursor {cursor:?} is not from a list of attempts: start with an empty cursor"))),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_start_at_their_time_and_refuse_cursors_of_jobs() {
        let ended_from_ms = 1_800_000_000_000;
        let at = |cursor: &str| {
            let selector = Some(v1::Selector { ended_from_ms, ..Default::default() });
            attempts_cursor(&v1::ListRequest { selector, cursor: cursor.into(), ..Default::default() })
        };
        assert_eq!(at("").unwrap(), write_cursor(1, From::attempts_since(ended_from_ms)));
        assert_eq!(at("2.a.3.4.5").unwrap(), "2.a.3.4.5");
        for cursor in ["1.s", "2.l.7", "newest", "attempts.7"] {
            assert!(at(cursor).is_err(), "{cursor}");
        }
    }
}
