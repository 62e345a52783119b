//! The lease requests of a session. The session's own task runs them, because a task for each would cost more than the
//! lease.

use super::Session;
use super::acks::Serving;
use crate::cluster::dispatch::{Leased, Leases, WorkRequest};
use crate::net::woken::Woken;
use crate::serve::api::frames::fault_of;
use crate::serve::api::offer::{offer, queues_of};
use futures::future::BoxFuture;
use moso_proto::{Code, TaskId, v1};
use moso_queue::Fault;
use moso_queue::base::limits::LEASE_JOBS_MAX;
use moso_queue::dispatch::choice::{Capacity, WideJob};
use moso_queue::dispatch::filter::WorkerOffer;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, oneshot};

/// Maximum lease requests of a session that have not ended. One of them is active, and those that it replaced are
/// ending.
const LEASINGS_MAX: usize = 64;
/// Maximum wait of a lease request.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// A request that repeats the last one is checked again after this time, ms. That also renews the worker's offer.
const CHECKED_MS: u64 = 1_000;

/// The reply to a lease request, and separately its leases.
type Answer = (v1::LeaseReply, Leases);

/// What the requests of a session share.
pub struct Requests {
    /// Locked by the active request, so that it begins only after those that it replaced have ended.
    last: Mutex<Option<Checked>>,
    permits: Semaphore,
    wide: Arc<parking_lot::Mutex<Option<WideJob>>>,
}

impl Default for Requests {
    fn default() -> Self {
        Requests { last: Mutex::default(), permits: Semaphore::new(LEASINGS_MAX), wide: Arc::default() }
    }
}

/// The last request that was checked. Most workers repeat the same request.
struct Checked {
    /// The request, without the fields that change from one to the next.
    request: v1::LeaseRequest,
    ask: WorkRequest,
    /// Version of the cluster's objects at the check.
    version: u64,
    at_ms: u64,
    /// It was last answered with jobs.
    has_leased: bool,
}

/// The request whose reply the worker waits for.
pub struct Leasing {
    /// The request stops waiting for work when the sender is dropped.
    active: Option<(BoxFuture<'static, Answer>, oneshot::Sender<()>)>,
    woken: Woken,
}

impl Leasing {
    pub fn new(woken: Woken) -> Leasing {
        Leasing { active: None, woken }
    }

    /// Replaces the previous request.
    pub fn begin(&mut self, session: Arc<Session>, request: v1::LeaseRequest, serving: Serving) -> Result<(), Fault> {
        self.end();
        if session.requests.permits.available_permits() == 0 {
            let text = format!("too many overlapping lease requests in this session: the limit is {LEASINGS_MAX}");
            return Err(Fault { retry_after_ms: 1_000, ..Fault::new(Code::Busy, text) });
        }
        let (wanted, replaced) = oneshot::channel();
        let future = Box::pin(async move {
            let (request_id, began) = (request.request_id, Instant::now());
            let (Leased { leases, unsettled }, fault) = match session.lease(request, serving, replaced).await {
                Ok(leased) => (leased, None),
                Err(fault) => (Leased::default(), Some(fault_of(&fault))),
            };
            let waited_ms = (!leases.is_empty()).then(|| began.elapsed().as_millis() as u32);
            (v1::LeaseReply { request_id, fault, unsettled, waited_ms, ..v1::LeaseReply::default() }, leases)
        });
        self.active = Some((future, wanted));
        self.woken.set();
        Ok(())
    }

    /// Ends the request. An attempt in progress completes in the background, and its leases go back.
    pub fn end(&mut self) {
        let Some((mut future, wanted)) = self.active.take() else { return };
        drop(wanted);
        // Polled once more, so that it keeps its turn before the next request.
        if self.woken.force(|context| future.as_mut().poll(context)).is_pending() {
            tokio::spawn(future);
        }
    }

    /// Lets the request go on while the session waits for something else. It may have been woken for work that others
    /// wait for.
    pub fn detach(&mut self) {
        self.active = self.active.take().map(|(future, wanted)| {
            let task = tokio::spawn(future);
            let answer: BoxFuture<'static, Answer> = Box::pin(async move {
                match task.await {
                    Ok(answer) => answer,
                    // The node is stopping.
                    Err(_) => std::future::pending().await,
                }
            });
            (answer, wanted)
        });
        self.woken.set();
    }

    /// Polls the active request. Never ready without one.
    pub fn poll(&mut self) -> Poll<Answer> {
        let Some((future, _)) = &mut self.active else { return Poll::Pending };
        let answer = ready!(self.woken.poll(|context| future.as_mut().poll(context)));
        self.active = None;
        Poll::Ready(answer)
    }
}

impl Drop for Leasing {
    fn drop(&mut self) {
        // Not polled here, because the runtime may be shutting down.
        if let (Some((future, wanted)), Ok(runtime)) = (self.active.take(), Handle::try_current()) {
            drop(wanted);
            runtime.spawn(future);
        }
    }
}

impl Session {
    /// Leases jobs, once earlier requests have ended.
    async fn lease(
        &self,
        mut request: v1::LeaseRequest,
        serving: Serving,
        mut replaced: oneshot::Receiver<()>,
    ) -> Result<Leased, Fault> {
        // A permit is free: the session has checked that, and polls each request before it begins the next.
        let _permit = self.requests.permits.try_acquire();
        let (mut last, has_waited) = match self.requests.last.try_lock() {
            Ok(last) => (last, false),
            Err(_) => (self.requests.last.lock().await, true),
        };
        if replaced.try_recv() == Err(oneshot::error::TryRecvError::Closed) {
            return Ok(Leased::default());
        }
        // The worker offered its free room before it knew of those jobs, so it would have to give further ones back.
        if has_waited && request.capacity.is_some() && last.as_ref().is_some_and(|last| last.has_leased) {
            return Ok(Leased::default());
        }
        self.api.guard.still_welcome(&self.who)?;
        let number = std::mem::take(&mut request.request_id) as u32;
        let endings = std::mem::take(&mut request.endings);
        let (max_jobs, wait_ms) = (std::mem::take(&mut request.max_jobs), std::mem::take(&mut request.wait_ms));
        let node_state = &self.api.router.node_state;
        let (version, at_ms) = (node_state.meta.load().version(), node_state.clock.mono_ms());
        last.take_if(|last| last.version != version || at_ms >= last.at_ms + CHECKED_MS || last.request != request);
        let checked = match &mut *last {
            Some(checked) => checked,
            none => none.insert(Checked {
                ask: Box::pin(self.check(&request)).await?,
                request,
                version,
                at_ms,
                has_leased: false,
            }),
        };
        checked.ask.request = number;
        checked.ask.max = (max_jobs as usize).min(LEASE_JOBS_MAX);
        checked.ask.wait = Duration::from_millis(wait_ms.into()).min(WAIT_MAX);
        if let Some(capacity) = &mut checked.ask.capacity {
            (capacity.endings, capacity.listed_ms) = (endings, at_ms);
        }
        // Polled only while the request waits for work.
        let gone = async {
            drop(serving);
            let _ = replaced.await;
        };
        let leased = self.api.dispatcher.lease(&checked.ask, gone).await;
        checked.has_leased = leased.as_ref().is_ok_and(|leased| !leased.leases.is_empty());
        leased
    }

    async fn check(&self, request: &v1::LeaseRequest) -> Result<WorkRequest, Fault> {
        let offer = offer(request)?;
        let queues = queues_of(request, &self.who, &self.api.router, &self.api.guard).await?;
        let (total, WorkerOffer { cores, memory_mib, disk_mib, .. }) = (request.total.unwrap_or_default(), &offer);
        let machine =
            request.capacity.unwrap_or(v1::Resources { cores: *cores, memory_mib: *memory_mib, disk_mib: *disk_mib });
        self.seen.requests(&queues, machine);
        self.api.dispatcher.offered(&queues, &self.worker, &offer.when_idle(machine));
        Ok(WorkRequest {
            queues,
            max: 0,
            offer,
            total,
            task: (request.task_id != 0).then_some(TaskId(request.task_id)),
            session: self.number,
            request: 0,
            worker: self.worker.clone(),
            wait: Duration::ZERO,
            capacity: request.capacity.map(|machine| Capacity { machine, ..Capacity::default() }),
            wide: self.requests.wide.clone(),
        })
    }
}
