//! The lease requests of a session. The session's own task runs them, because a task for each would cost more than the
//! lease.

use super::Session;
use super::acks::Serving;
use crate::coordination::dispatch::{Leased, Leases, WorkRequest};
use crate::net::woken::Woken;
use crate::serve::api::frames::fault_of;
use crate::serve::api::offer::permitted;
use crate::serve::status::invalid;
use futures::future::BoxFuture;
use moso_proto::{Code, TaskId, v1};
use moso_queue::Fault;
use moso_queue::base::limits::LEASE_JOBS_MAX;
use moso_queue::dispatch::choice::{Capacity, WideJob};
use moso_queue::dispatch::filter::WorkerOffer;
use std::collections::VecDeque;
use std::mem::take;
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

/// A request without the fields that change from one to the next.
type Offer = Arc<v1::LeaseRequest>;

/// One request.
struct Asked {
    id: u64,
    max_jobs: u32,
    wait_ms: u32,
    endings: Vec<v1::Ending>,
    offer: Offer,
}

impl Asked {
    /// `standing` is the stream's last offer, which stays in place for as long as requests repeat it.
    fn new(mut request: v1::LeaseRequest, standing: &mut Option<Offer>) -> Result<Asked, Fault> {
        let (id, max_jobs, wait_ms) =
            (take(&mut request.request_id), take(&mut request.max_jobs), take(&mut request.wait_ms));
        let endings = take(&mut request.endings);
        if !take(&mut request.same_offer) {
            standing.take_if(|offer| **offer != request);
            standing.get_or_insert_with(|| Arc::new(request));
        } else if request != v1::LeaseRequest::default() {
            return Err(invalid(
                "with same_offer, a lease request may set only request_id, max_jobs, wait_ms and endings",
            ));
        }
        let offer =
            standing.clone().ok_or_else(|| invalid("the first lease request of a stream must not set same_offer"))?;
        Ok(Asked { id, max_jobs, wait_ms, endings, offer })
    }
}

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
    offer: Offer,
    ask: WorkRequest,
    /// Version of the cluster's objects at the check.
    version: u64,
    at_ms: u64,
}

/// The requests whose replies the worker waits for.
pub struct Leasing {
    /// In order. All but the last were replaced, and only finish the attempt that they had begun.
    requests: VecDeque<BoxFuture<'static, Answer>>,
    /// The last request stops waiting for work when this is dropped.
    wanted: Option<oneshot::Sender<()>>,
    woken: Woken,
    offer: Option<Offer>,
}

impl Leasing {
    pub fn new(woken: Woken) -> Leasing {
        Leasing { requests: VecDeque::new(), wanted: None, woken, offer: None }
    }

    /// Replaces the previous request.
    pub fn begin(&mut self, session: Arc<Session>, request: v1::LeaseRequest, serving: Serving) -> Result<(), Fault> {
        self.replace(session.reads_all_replies);
        if session.requests.permits.available_permits() == 0 {
            let text = format!("too many overlapping lease requests in this session: the limit is {LEASINGS_MAX}");
            return Err(Fault { retry_after_ms: 1_000, ..Fault::new(Code::Busy, text) });
        }
        let (asked, (wanted, replaced)) = (Asked::new(request, &mut self.offer)?, oneshot::channel());
        let future = Box::pin(async move {
            let (request_id, began) = (asked.id, Instant::now());
            let (Leased { leases, unsettled }, fault) = match session.lease(asked, serving, replaced).await {
                Ok(leased) => (leased, None),
                Err(fault) => (Leased::default(), Some(fault_of(&fault))),
            };
            let waited_ms = (!leases.is_empty()).then(|| began.elapsed().as_millis() as u32);
            (v1::LeaseReply { request_id, fault, unsettled, waited_ms, ..v1::LeaseReply::default() }, leases)
        });
        self.requests.push_back(future);
        self.wanted = Some(wanted);
        self.woken.set();
        Ok(())
    }

    /// The crate's `Worker` asks again when it has more room. It still wants the jobs that are on their way, which would
    /// otherwise start with their second attempt. Other callers may have given up on them.
    fn replace(&mut self, reads_all_replies: bool) {
        if !reads_all_replies || self.requests.len() >= LEASINGS_MAX {
            self.end();
        }
    }

    /// Ends all requests. An attempt in progress completes in the background, and its leases go back.
    pub fn end(&mut self) {
        self.wanted = None;
        for mut future in self.requests.drain(..) {
            // Polled once more, so that it keeps its turn before the next request.
            if self.woken.force(|context| future.as_mut().poll(context)).is_pending() {
                tokio::spawn(future);
            }
        }
    }

    /// Lets the first request go on while the session waits for something else. It may have been woken for work that
    /// others wait for.
    pub fn detach(&mut self) {
        let Some(task) = self.requests.pop_front().map(tokio::spawn) else { return };
        self.requests.push_front(Box::pin(async move {
            match task.await {
                Ok(answer) => answer,
                // The node is stopping.
                Err(_) => std::future::pending().await,
            }
        }));
        self.woken.set();
    }

    /// Returns replies in the order of their requests, because a worker takes a reply as proof that it has all earlier
    /// leases. Never ready without a request.
    pub fn poll(&mut self) -> Poll<Answer> {
        while let Some(future) = self.requests.front_mut() {
            let (reply, leases) = ready!(self.woken.poll(|context| future.as_mut().poll(context)));
            self.requests.pop_front();
            if self.requests.is_empty() {
                return Poll::Ready((reply, leases));
            }
            self.woken.set();
            if !leases.is_empty() {
                // The later requests have offered room that these jobs take, so they get no jobs.
                self.wanted = None;
                return Poll::Ready((reply, leases));
            } else if reply.unsettled {
                return Poll::Ready((reply, leases));
            }
        }
        Poll::Pending
    }
}

impl Drop for Leasing {
    fn drop(&mut self) {
        self.wanted = None;
        // Not polled here, because the runtime may be shutting down.
        if let Ok(runtime) = Handle::try_current() {
            self.requests.drain(..).for_each(|future| drop(runtime.spawn(future)));
        }
    }
}

impl Session {
    /// Leases jobs, once earlier requests have ended.
    async fn lease(
        &self,
        Asked { id, max_jobs, wait_ms, endings, offer }: Asked,
        serving: Serving,
        mut replaced: oneshot::Receiver<()>,
    ) -> Result<Leased, Fault> {
        // A permit is free: the session has checked that, and polls each request before it begins the next.
        let _permit = self.requests.permits.try_acquire();
        let mut last = self.requests.last.lock().await;
        if replaced.try_recv() == Err(oneshot::error::TryRecvError::Closed) {
            return Ok(Leased::default());
        }
        self.api.guard.still_welcome(&self.who)?;
        let node_state = &self.api.router.node_state;
        let (version, at_ms) = (node_state.meta.load().version(), node_state.clock.mono_ms());
        last.take_if(|last| {
            last.version != version || at_ms >= last.at_ms + CHECKED_MS || !Arc::ptr_eq(&last.offer, &offer)
        });
        let checked = match &mut *last {
            Some(checked) => checked,
            none => none.insert(Checked { ask: Box::pin(self.check(&offer)).await?, offer, version, at_ms }),
        };
        checked.ask.request = id as u32;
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
        self.api.dispatcher.lease(&checked.ask, gone).await
    }

    async fn check(&self, request: &v1::LeaseRequest) -> Result<WorkRequest, Fault> {
        let (queues, offer) = permitted(request, &self.who, &self.api.router, &self.api.guard).await?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordination::dispatch::tests::{alone, leases};

    #[tokio::test]
    async fn the_leases_of_a_replaced_request_are_delivered_before_the_next_reply() {
        let ((router, inbox), mut leasing) = (alone().await, Leasing::new(Woken::new().await));
        for (request_id, leases) in [(1, Leases::default()), (2, leases(&router)), (3, Leases::default())] {
            let reply = v1::LeaseReply { request_id, ..v1::LeaseReply::default() };
            leasing.requests.push_back(Box::pin(std::future::ready((reply, leases))));
        }
        leasing.replace(true);
        leasing.wanted = Some(oneshot::channel().0);
        leasing.woken.set();
        let mut next = || leasing.poll().map(|(reply, leases)| (reply.request_id, leases.delivered().len()));
        assert_eq!([next(), next(), next()], [Poll::Ready((2, 1)), Poll::Ready((3, 0)), Poll::Pending]);
        assert!(leasing.wanted.is_none() && inbox.is_empty());
    }

    #[test]
    fn an_offer_stands_until_another_is_stated() {
        let mut standing = None;
        let mut ask = |queue: Option<&str>, same_offer| {
            let queues = queue.map(String::from).into_iter().collect();
            let request = v1::LeaseRequest { queues, same_offer, max_jobs: 1, ..v1::LeaseRequest::default() };
            Asked::new(request, &mut standing).map(|asked| asked.offer).map_err(|fault| fault.code)
        };
        assert_eq!(ask(None, true), Err(Code::Invalid));
        let first = ask(Some("A"), false).unwrap();
        assert_eq!(ask(Some("B"), true), Err(Code::Invalid), "the queue would be ignored");
        assert!(
            [ask(None, true), ask(Some("A"), false)]
                .iter()
                .flatten()
                .filter(|offer| Arc::ptr_eq(offer, &first))
                .count()
                == 2
        );
        assert_eq!(ask(Some("B"), false), ask(None, true));
    }

    #[tokio::test]
    async fn the_leases_of_a_cancelled_request_are_returned() {
        let ((router, inbox), mut leasing) = (alone().await, Leasing::new(Woken::new().await));
        leasing.requests.push_back(Box::pin(std::future::ready((v1::LeaseReply::default(), leases(&router)))));
        leasing.replace(false);
        leasing.woken.set();
        assert!(leasing.poll().is_pending());
        while inbox.is_empty() {
            tokio::task::yield_now().await;
        }
    }
}
