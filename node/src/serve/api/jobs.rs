//! The API for submitters and other users.

mod act;
mod admission;
mod amend;
mod awaited;
mod bodies;
mod compat;
mod complete;
mod downstream;
mod ended;
mod extend;
mod find;
mod followers;
mod host;
mod inputs;
mod live;
mod merge;
mod newest;
mod partial;
mod rerun;
mod schedules;
mod service;
mod submissions;
mod submit;
pub(super) mod task_files;
mod workflow;

use self::partial::Missing;
use super::selector::{Of, Scope, read_cursor, scope, write_cursor};
use crate::cluster::router::Router;
use crate::cluster::successors;
use crate::node_state::Counters;
use crate::serve::gate::call::Call;
use crate::serve::gate::{Gate, Reason};
use crate::serve::identity::Guard;
use crate::serve::status::{busy, invalid, status};
use crate::shards::calls::{From, GetJob, List, ListNewest, Page, Read, View};
use crate::shards::query::ShardCall;
use moso_base::clock::Clock;
use moso_proto::ListOrder;
use moso_proto::id::shard_of_name;
use moso_proto::object::kind;
use moso_proto::v1;
use moso_proto::{Code, JobId, ShardId, level};
use moso_queue::Fault;
use moso_queue::leader::rights::{Principal, redact};
use moso_queue::meta::MetaView;
use moso_store::keys::EndedKind;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tonic::{Response, Status};

/// Maximum number of jobs on a page.
pub(crate) const PAGE_MAX: u32 = 10_000;
/// Default number of jobs on a page.
const PAGE: u32 = 100;
/// A page ends once it exceeds this size, bytes. Ended jobs include their output.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Maximum tasks watched at the same time through this node. Each costs ten reads per second.
const WATCHES_MAX: usize = 1_000;

#[derive(Clone)]
pub struct JobsApi {
    router: Arc<Router>,
    guard: Arc<Guard>,
    clock: Clock,
    /// How long a stored file stays that no task needs, ms.
    upload_life_ms: u64,
    watches: Arc<Semaphore>,
    /// Room for jobs whose ends are pushed.
    callers: Arc<Semaphore>,
    gate: Arc<Gate>,
    stopping: watch::Receiver<bool>,
}

impl JobsApi {
    /// Serves until `stopping`.
    pub fn new(
        router: Arc<Router>,
        guard: Arc<Guard>,
        upload_life: Duration,
        gate: Arc<Gate>,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let (clock, upload_life_ms) = (router.node_state.clock, upload_life.as_millis() as u64);
        let [watches, callers] = [WATCHES_MAX, awaited::pushed::CALLERS_MAX].map(|max| Arc::new(Semaphore::new(max)));
        JobsApi { router, guard, clock, upload_life_ms, watches, callers, gate, stopping }
    }

    pub(super) fn full(&self, what: &str) -> Fault {
        Counters::add(&self.router.node_state.counters.shed, 1);
        busy(&format!("too many {what} on this node: try again later"), self.gate.refusals.retry_after_ms())
    }

    /// Counts a client that is disconnected because it does not read.
    pub(super) fn slow_reader(&self) {
        self.gate.refusals.count(Reason::SlowReader);
    }

    pub(super) fn meta(&self) -> Arc<MetaView> {
        self.router.node_state.meta.load_full()
    }

    /// Refuses a caller whose long stream may not continue.
    pub(super) fn still_welcome(&self, who: &Principal) -> Result<(), Fault> {
        self.guard.still_welcome(who)
    }

    fn shards(&self) -> u16 {
        self.router.node_state.shards.known()
    }

    /// The shard of an owner's key.
    fn shard_of_key(&self, owner: &str, key: &str) -> ShardId {
        shard_of_name(owner, key, self.router.node_state.shards.founding())
    }

    pub(super) fn answer<T>(&self, result: Result<T, Fault>) -> Result<Response<T>, Status> {
        result.map(Response::new).map_err(|fault| status(fault, &self.meta()))
    }

    fn job_shard(&self, id: u64) -> Result<(u16, u64), Fault> {
        let shard = JobId(id).shard().filter(|s| s.0 <= self.shards());
        let shard = shard.ok_or_else(|| {
            Fault::new(Code::NotFound, format!("there is no job or task {id}: the ID does not belong to any shard"))
        })?;
        Ok((shard.0, JobId(id).seq()))
    }

    pub(crate) async fn job(&self, id: u64, body: bool) -> Result<v1::JobView, Fault> {
        let (shard, seq) = self.job_shard(id)?;
        self.router.query(shard, &GetJob { seq, body }).await
    }

    /// The job, without the fields that the caller may not see.
    async fn job_for(&self, who: &Principal, id: u64, body: bool) -> Result<v1::JobView, Fault> {
        let mut job = self.job(id, body).await?;
        if !who.may_read(&job.owner, &job.group) {
            if body {
                let text = format!("user {} may not read the body of job {id}: it belongs to {}", who.user, job.owner);
                return Err(self.guard.forbid(who, "body of a job", text));
            }
            redact(&mut job);
        }
        Ok(job)
    }

    async fn jobs_for(
        &self,
        who: &Principal,
        request: v1::ListRequest,
        call: Option<Arc<Call>>,
        missing: &mut Missing,
    ) -> Result<v1::JobList, Fault> {
        let listed = self.list_without::<v1::JobView>(request, missing).await;
        made(call, &listed);
        let (mut jobs, cursor) = listed?;
        jobs.iter_mut().filter(|job| !who.may_read(&job.owner, &job.group)).for_each(redact);
        Ok(v1::JobList { jobs, cursor })
    }

    pub(crate) async fn task(&self, id: u64) -> Result<v1::TaskView, Fault> {
        successors::task(&self.router, self.job_shard(id)?).await
    }

    /// Lists jobs or tasks from one shard after the other, until the page is full.
    pub(crate) async fn list<V: View>(&self, request: v1::ListRequest) -> Result<(Vec<V>, String), Fault>
    where
        List<V>: ShardCall<Reply = Page<V>> + Read,
        ListNewest<V>: ShardCall<Reply = Page<V>> + Read,
    {
        self.list_without::<V>(request, &mut Missing::default()).await
    }

    async fn list_without<V: View>(
        &self,
        request: v1::ListRequest,
        missing: &mut Missing,
    ) -> Result<(Vec<V>, String), Fault>
    where
        List<V>: ShardCall<Reply = Page<V>> + Read,
        ListNewest<V>: ShardCall<Reply = Page<V>> + Read,
    {
        let of = if V::KIND == EndedKind::Task { Of::Tasks } else { Of::Jobs };
        let mut scope = self.scope(&request.selector.unwrap_or_default(), of).await?;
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
        let is_complete = order == ListOrder::Complete && self.meta().level() >= level::ORDERED_LISTS;
        let prefix = if is_complete { order.first_cursor() } else { "" };
        let cursor_at = |shard: u16, from: From| format!("{prefix}{}", write_cursor(shard, from));
        let (mut shard, mut from) = read_cursor(cursor)?;
        if matches!(from, From::Attempts { .. }) {
            // Released clients recognise a cluster without attempts by this code.
            super::check::level("the history of attempts", level::PLACEMENT, self.meta().level())
                .map_err(|fault| invalid(fault.message))?;
        }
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
            let full = items.len() >= limit || bytes >= PAGE_BYTES_MAX;
            match page.next.or(next_part) {
                Some(next) if full => return Ok((items, cursor_at(shard, next))),
                Some(next) => from = next,
                None if full => return Ok((items, cursor_at(shard + 1, from.start()))),
                None => (shard, from) = (shard + 1, from.start()),
            }
        }
        Ok((items, String::new()))
    }

    async fn scope(&self, selector: &v1::Selector, of: Of) -> Result<Scope, Fault> {
        let named = [(kind::QUEUE, selector.queue.as_str()), (kind::SHARE, &selector.share)];
        let named: Vec<_> = named.into_iter().filter(|(_, name)| !name.is_empty()).collect();
        scope(selector, of, &*self.router.meta_with(&named).await?, self.shards())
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
