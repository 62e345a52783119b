//! Answers lease requests: chooses a queue and a shard, and waits until there is work. The shard's log decides who gets
//! a job.
//!
//! Queues are tried in the order in which the worker names them, and shards as [`moso_queue::dispatch::choice`] says.

mod asking;
mod probe;
mod rounds;
mod search;

use crate::coordination::router::Router;
use crate::local_shards::calls::GetOffers;
use crate::local_shards::local::COMMAND_TIMEOUT;
use crate::shared_state::offers::Workers;
use crate::shared_state::parked::ParkGuard;
use crate::shared_state::places::machine;
use crate::shared_state::request::release;
use crate::shared_state::waiting::WaitGuard;
use crate::shared_state::{NodeState, ShardSlot};
use crossbeam_skiplist::SkipMap;
use futures::stream::{FuturesUnordered, StreamExt as _};
use moso_proto::exclusion::State;
use moso_proto::v1::Resources;
use moso_proto::worker::machine_of;
use moso_proto::{Code, JobId, TaskId, v1};
use moso_queue::Fault;
use moso_queue::dispatch::Place;
use moso_queue::dispatch::choice::{Capacity, Ledger, WideJob};
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::dispatch::query::LeaseQuery;
use parking_lot::Mutex;
use rounds::Rounds;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// Maximum queues and pools for which a request is parked, so that shards can hand it new jobs directly.
const PARKED_QUEUES_MAX: usize = 16;
/// A request that found work, but none that fits its worker, pauses. That work is usually about to go to another
/// worker, so the pause begins short, and doubles up to this time.
const UNFIT_PAUSE: Duration = Duration::from_millis(50);
const UNFIT_PAUSE_FIRST: Duration = Duration::from_millis(1);
/// The pause grows by this with each request that waits for the queue, so that a job that fits nobody causes at most
/// 2,000 attempts per second.
const UNFIT_PAUSE_EACH: Duration = Duration::from_micros(500);
const UNFIT_PAUSE_MAX: Duration = Duration::from_secs(5);
/// A waiting request tries again after this time even if it was not woken, because a hint may be lost.
const RECHECK_AFTER: Duration = Duration::from_secs(1);
/// Timeout for other nodes' reports on a queue's workers.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct WorkRequest {
    /// In order of preference.
    pub queues: Vec<u32>,
    pub max: usize,
    pub offer: WorkerOffer,
    /// Maximum resources of all leased jobs together.
    pub total: Resources,
    /// Only jobs of this task.
    pub task: Option<TaskId>,
    pub session: u64,
    /// Number of the session's request; it wraps around.
    pub request: u32,
    pub worker: Arc<str>,
    /// How long to wait for work.
    pub wait: Duration,
    /// `None`: the worker has not said how large its machine is.
    pub capacity: Option<Capacity>,
    /// Shared by all requests of the session.
    pub wide: Arc<Mutex<Option<WideJob>>>,
}

impl WorkRequest {
    /// This request, restricted to a single queue.
    fn query(&self, queue: u32) -> LeaseQuery {
        LeaseQuery {
            queue,
            max: self.max as u32,
            task: self.task.map(TaskId::seq),
            session: self.session,
            request: self.request,
            worker: self.worker.clone(),
            machine: machine(&self.worker),
            offer: self.offer.clone(),
            total: self.total,
            probe: None,
            selection: Default::default(),
        }
    }
}

pub struct Dispatcher {
    router: Arc<Router>,
    /// By queue.
    ledgers: SkipMap<u32, Arc<Rounds<Ledger>>>,
}

/// Leases on their way to a worker. If this is dropped before they are [delivered](Leases::delivered), they go back to
/// their shards, unless the node is stopping.
#[derive(Default)]
pub struct Leases {
    leases: Vec<v1::Lease>,
    session: u64,
    router: Weak<Router>,
}

#[derive(Default)]
pub struct Leased {
    pub leases: Leases,
    /// A shard's reply was lost: it may have leased jobs to the session that are not in `leases`.
    pub unsettled: bool,
}

/// Result of one attempt.
#[derive(Default)]
struct LeaseAttempt {
    leased: Leased,
    /// There was work, but none of it fits the worker.
    unfit: bool,
    /// The worker keeps room for a job, so it takes none from its other queues.
    keeps_room: bool,
}

impl Dispatcher {
    pub fn new(router: Arc<Router>) -> Self {
        Dispatcher { router, ledgers: SkipMap::new() }
    }

    pub(super) fn router(&self) -> &Router {
        &self.router
    }

    pub(super) fn node_state(&self) -> &NodeState {
        &self.router.node_state
    }

    /// Leases up to `request.max` jobs. If there are none, waits for work, for at most `request.wait`; the result is then
    /// empty. `gone` completes when the caller has lost interest: that ends the wait, but not an attempt in progress.
    pub async fn lease(&self, request: &WorkRequest, gone: impl Future<Output = ()>) -> Result<Leased, Fault> {
        let deadline = Instant::now() + request.wait;
        // A request that finds work at once need not join a wait queue, and has no wake-up to pass on.
        if request.task.is_none() {
            let LeaseAttempt { leased, .. } = self.try_once(request).await?;
            if !leased.leases.is_empty() || leased.unsettled || request.wait.is_zero() {
                return Ok(leased);
            }
        }
        Box::pin(self.lease_or_wait(request, deadline, gone)).await
    }

    async fn lease_or_wait(
        &self,
        request: &WorkRequest,
        deadline: Instant,
        gone: impl Future<Output = ()>,
    ) -> Result<Leased, Fault> {
        let mut gone = pin!(gone);
        let mut guards: Vec<(u32, WaitGuard)>;
        // An attempt for a task costs its shard's reactor time, and any backlog of other tasks is unfit work.
        let (mut least_pause, usual_pause) = (UNFIT_PAUSE_FIRST, request.task.map_or(UNFIT_PAUSE, |_| RECHECK_AFTER));
        loop {
            // Join the wait queues first, so that work that arrives during the attempt wakes this request. Join again
            // in every round, because queues open and pools are created meanwhile.
            guards = self.enter(&request.queues);
            let attempt = self.try_once(request).await;
            let now = Instant::now();
            let found = attempt.as_ref().is_ok_and(|attempt| !attempt.leased.leases.is_empty());
            let unfit = match attempt {
                Ok(LeaseAttempt { leased, unfit, .. }) if !found && !leased.unsettled && now < deadline => unfit,
                ended => {
                    // This request may have been woken for work that it leaves behind.
                    let sources: Vec<u32> = guards.into_iter().map(|(source, _)| source).collect();
                    self.wake_next(&sources, found, true);
                    return ended.map(|attempt| attempt.leased);
                }
            };
            let mut pause = RECHECK_AFTER;
            if unfit {
                // A request for a task has not tried the hints that may have woken it.
                let hinted = request.task.is_some() && least_pause == UNFIT_PAUSE_FIRST;
                self.wake_next(&guards.iter().map(|(source, _)| *source).collect::<Vec<_>>(), hinted, false);
                let waiting = guards.iter().map(|(_, guard)| guard.queue().waiting()).max().unwrap_or(0);
                pause = unfit_pause(waiting, least_pause);
            }
            least_pause = if unfit { usual_pause.min(2 * least_pause) } else { UNFIT_PAUSE_FIRST };
            // If a queue has only work that does not fit, more work in it is no reason to try again.
            let heard = guards.iter().filter(|(source, _)| !unfit || !self.has_work_in(*source));
            let mut woken: FuturesUnordered<_> = heard.map(|(_, guard)| guard.woken()).collect();
            let mut park_guard = if unfit { None } else { self.park(request, &guards) };
            let ended = tokio::select! {
                biased;
                () = &mut gone => true,
                () = given(&mut park_guard) => false,
                Some(()) = woken.next() => false,
                () = tokio::time::sleep(pause.min(deadline - now)) => false,
            };
            drop(woken);
            let leased = self.leave(park_guard, request.session).await?;
            let found = !leased.leases.is_empty();
            if ended || found || leased.unsettled {
                let sources: Vec<u32> = guards.into_iter().map(|(source, _)| source).collect();
                self.wake_next(&sources, found, true);
                return Ok(leased);
            }
        }
    }

    /// Parks the request, so that a shard led here can lease jobs to it together with their submission.
    fn park(&self, request: &WorkRequest, guards: &[(u32, WaitGuard)]) -> Option<ParkGuard<'_>> {
        if request.task.is_some() || guards.len() > PARKED_QUEUES_MAX {
            return None;
        }
        let sources = guards.iter().map(|(source, _)| *source).collect();
        Some(self.node_state().dispatch.parked().enter(sources, request.queues.clone(), request.query(0)))
    }

    async fn leave(&self, park_guard: Option<ParkGuard<'_>>, session: u64) -> Result<Leased, Fault> {
        let Some(park_guard) = park_guard else { return Ok(Leased::default()) };
        let Some((shard, queue, jobs)) = park_guard.leave(COMMAND_TIMEOUT).await else { return Ok(Leased::default()) };
        let leases = jobs.and_then(|jobs| self.router.local.hand_out(shard, jobs, &queue));
        let mut attempt = LeaseAttempt::default();
        attempt.found(leases.map(|leases| Leases { leases, session, router: Arc::downgrade(&self.router) }))?;
        Ok(attempt.leased)
    }

    /// A queue, and those of its pools from which its workers may take work now.
    pub(super) fn sources(&self, queue: u32) -> Vec<u32> {
        let mut sources = self.node_state().meta.load().sources(queue, self.node_state().clock.wall_ms());
        sources.retain(|&source| source == queue || self.is_busy(source));
        sources
    }

    /// Whether a pool has work. Most have none, so this must be cheap.
    fn is_busy(&self, pool: u32) -> bool {
        let busy = self.node_state().dispatch.busy();
        if busy.contains(&pool) && !self.has_work_in(pool) {
            busy.remove(&pool);
            // Work may have come in between.
            if self.has_work_in(pool) {
                busy.get_or_insert(pool);
            }
        }
        busy.contains(&pool)
    }

    /// Joins the wait queues of these queues and their pools.
    fn enter(&self, queues: &[u32]) -> Vec<(u32, WaitGuard)> {
        let (meta, now_ms) = (self.node_state().meta.load(), self.node_state().clock.wall_ms());
        let sources: BTreeSet<u32> = queues.iter().flat_map(|&queue| meta.sources(queue, now_ms)).collect();
        sources.into_iter().map(|source| (source, self.node_state().dispatch.waiting().of(source).enter())).collect()
    }

    /// Wakes the next request if there is work left. Hints from other nodes count only if this request found work:
    /// outdated ones would wake one request after the other for nothing. The other nodes are told of work that no
    /// request here takes; `ended` means that this request will not take it either.
    fn wake_next(&self, sources: &[u32], hinted: bool, ended: bool) {
        let node_state = self.node_state();
        for &source in sources {
            let here = self.has_work_here(source);
            let woken = (here || hinted && self.has_hints(source)) && node_state.dispatch.wake(source);
            if here && !(woken && ended) && node_state.dispatch.updates().take_kept(source) {
                node_state.used_here().for_each(|slot| node_state.dispatch.updates().queue(slot.shard, source));
            }
        }
    }

    async fn try_once(&self, request: &WorkRequest) -> Result<LeaseAttempt, Fault> {
        let facts = &Arc::new(self.node_state().facts());
        let (meta, now_ms) = (&facts.meta, facts.wall_ms);
        let mut attempt = LeaseAttempt::default();
        for &number in &request.queues {
            let Some(queue) = meta.queue_by_id(number) else { continue };
            if !queue.gives_leases(now_ms) {
                continue;
            }
            let decided =
                meta.has_exclusions().then(|| meta.exclusion(&queue.name, machine_of(&request.worker), now_ms));
            if let Some((name, exclusion)) = decided.flatten().filter(|(_, decided)| decided.state != State::Included) {
                self.probe(request.query(number), name, exclusion, facts, &mut attempt).await?;
            } else if let Some(task) = request.task {
                let shard = shard_of(task, self.node_state())?;
                // The work of other tasks is for other requests, which must be woken instead.
                attempt.unfit |= self.has_work(number);
                attempt.found(self.ask_shard(shard, request.query(number), facts).await.map(|(leases, _)| leases))?;
            } else {
                self.search(number, request, facts, &mut attempt).await?;
            }
            if !attempt.leased.leases.is_empty() || attempt.keeps_room {
                break;
            }
        }
        Ok(attempt)
    }

    /// Records what a worker offered when it asked for work.
    pub fn offered(&self, queues: &[u32], worker: &str, offer: &WorkerOffer) {
        let (node_state, machine) = (self.node_state(), machine(worker));
        let now_ms = node_state.clock.mono_ms();
        for &queue in queues {
            node_state.dispatch.offers().note(queue, offer, now_ms);
            node_state.dispatch.places().asked(&Place { queue, machine: machine.clone() }, offer, now_ms);
        }
    }

    /// Whether some shard seems to have work for a queue. If not, there is no point in asking without waiting.
    pub fn has_work(&self, queue: u32) -> bool {
        self.sources(queue).into_iter().any(|source| self.has_work_in(source))
    }

    fn has_work_in(&self, source: u32) -> bool {
        self.has_work_here(source) || self.has_hints(source)
    }

    fn has_work_here(&self, queue: u32) -> bool {
        let has = |slot: &ShardSlot| slot.index.load().as_ref().is_some_and(|index| !index.is_empty(queue));
        self.node_state().used_here().any(has)
    }

    fn has_hints(&self, queue: u32) -> bool {
        let mut found = false;
        self.hinted(queue, |_, _| found = true);
        found
    }

    /// The workers of a queue, as reported by each node that replies in time.
    pub(super) async fn workers(&self, queue: u32) -> Vec<Workers> {
        let others = self.router.peers.others().into_iter().map(async |node| {
            tokio::time::timeout(REPLY_TIMEOUT, self.router.send(node, 0, &GetOffers { queue })).await.ok()?.ok()
        });
        let told = futures::future::join_all(others).await;
        told.into_iter().flatten().chain([self.node_state().workers(queue)]).collect()
    }
}

impl Leases {
    /// Adds leases of the same session.
    pub fn append(&mut self, more: Leases) {
        match self.is_empty() {
            true => *self = more,
            false => self.leases.extend(more.delivered()),
        }
    }

    /// Hands the leases out. From now on they belong to the worker.
    pub fn delivered(mut self) -> Vec<v1::Lease> {
        std::mem::take(&mut self.leases)
    }
}

impl Deref for Leases {
    type Target = [v1::Lease];

    fn deref(&self) -> &[v1::Lease] {
        &self.leases
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        if self.leases.is_empty() {
            return;
        }
        let (Some(router), Ok(runtime)) = (self.router.upgrade(), Handle::try_current()) else { return };
        let shard_of = |lease: &v1::Lease| JobId(lease.job_id).shard();
        self.leases.sort_by_key(|lease| shard_of(lease).map(|shard| shard.0));
        for leases in self.leases.chunk_by(|a, b| shard_of(a) == shard_of(b)) {
            let Some(shard) = shard_of(&leases[0]) else { continue };
            let jobs = leases.iter().map(|lease| (JobId(lease.job_id).seq(), lease.attempt));
            let (router, bytes) = (router.clone(), release(self.session, jobs));
            // If this fails, the leases expire.
            runtime.spawn(async move { router.command(shard.0, bytes).await });
        }
    }
}

impl LeaseAttempt {
    /// Adds a shard's reply, and returns whether it contains leases. Ignores faults that may be specific to that shard.
    fn found(&mut self, leases: Result<Leases, Fault>) -> Result<bool, Fault> {
        match leases {
            Ok(leases) => self.leased.leases.append(leases),
            // The shard was full, and did nothing.
            Err(fault) if fault.code == Code::Busy => {}
            Err(fault) if fault.code.is_retryable() => self.leased.unsettled = true,
            Err(fault) => return Err(fault),
        }
        Ok(!self.leased.leases.is_empty())
    }
}

/// Completes when a shard has replied to the parked request. [`Dispatcher::leave`] takes the reply.
async fn given(park_guard: &mut Option<ParkGuard<'_>>) {
    match park_guard {
        Some(park_guard) => park_guard.answered().await,
        None => std::future::pending().await,
    }
}

fn shard_of(task: TaskId, node_state: &NodeState) -> Result<u16, Fault> {
    let shard = task.shard().filter(|shard| node_state.shard(shard.0).is_some());
    let missing = || Fault::new(Code::NotFound, format!("there is no task {}", task.0));
    shard.map(|shard| shard.0).ok_or_else(missing)
}

fn unfit_pause(waiting: usize, least: Duration) -> Duration {
    let each = UNFIT_PAUSE_EACH.saturating_mul(u32::try_from(waiting).unwrap_or(u32::MAX));
    each.clamp(least, UNFIT_PAUSE_MAX)
}

#[cfg(test)]
pub(crate) mod tests;
