//! Leases from shards led here: takes jobs from the ready index, commits their lease, and adds their bodies.

mod unreadable;

use crate::local_shards::local::{COMMAND_TIMEOUT, LocalShards, in_time};
use crate::shared_state::Counters;
use crate::shared_state::request::{Body, JobRequest, LeaseReply, LeasedJob, LeasedJobs, Request};
use bytes::Bytes;
use moso_base::error::Error;
use moso_proto::{ShardId, pilot, v1};
use moso_queue::Fault;
use moso_queue::dispatch::caps::{Capped, QuotaCall, ShardQuota};
use moso_queue::dispatch::facts::Facts;
use moso_queue::dispatch::pick::{LeaseFilter, Recipient};
use moso_queue::dispatch::query::{Findings, LeaseQuery, Selection};
use moso_queue::dispatch::ready::Popped;
use moso_queue::dispatch::reservation::Passed;
use moso_queue::meta::QueueEntry;
use moso_store::state::StateStore;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::{Semaphore, oneshot};

/// Maximum bytes of bodies in one reply. Jobs whose bodies do not fit are returned to the shard.
const BODIES_BYTES_MAX: usize = 6 << 20;
/// Bodies are read in steps of about this many bytes, to limit reads of bodies that do not fit.
const BODIES_STEP_BYTES: usize = 256 << 10;
const BODIES_STEP_MIN: usize = 32;
const BODIES_STEP_MAX: usize = 128;
/// Maximum immediate retries while all entries taken from the ready index turn out to be stale.
const STALE_TRIES: usize = 100;
/// From about this many bytes of stored bodies on, waiting for the disk costs more than waking another thread.
const BACKGROUND_BYTES_MIN: usize = 32 << 10;
/// Limits the threads and open files of such reads. Further leases read their bodies on their own thread.
static BACKGROUND_READS: Semaphore = Semaphore::const_new(8);

/// A shard's part of a reply.
#[derive(Clone, Copy)]
struct Room {
    bytes: usize,
    /// The first job of a reply may have any size.
    least_jobs: usize,
}

impl Room {
    fn of(selection: &Selection) -> Room {
        Room {
            bytes: BODIES_BYTES_MAX / (1 + usize::from(selection.other_shards)),
            least_jobs: (!selection.is_filler).into(),
        }
    }
}

impl LocalShards {
    /// Leases jobs. If the future is dropped, they return to the shard. The findings tell which jobs are left if none was
    /// leased, or if the query is from another node, which cannot read the index itself.
    pub async fn lease(
        &self,
        shard: u16,
        query: LeaseQuery,
        facts: &Facts,
        is_remote: bool,
    ) -> Result<(Vec<v1::Lease>, Findings), Fault> {
        let Some((mut filter, to)) = LeaseFilter::new(query, &facts.meta, facts.wall_ms) else {
            return Ok(Default::default());
        };
        self.admit_output(shard)?;
        filter.withheld = self.node_state.dispatch.places().withheld(shard, to.session, facts.mono_ms);
        let body_bytes = self.body_bytes.load(Ordering::Relaxed).max(1);
        let room = Room::of(&filter.selection);
        let fitting = if self.largest_body.load(Ordering::Relaxed) > room.bytes { 0 } else { room.bytes / body_bytes };
        filter.max = filter.max.min(fitting.max(room.least_jobs));
        let mut findings = Findings::default();
        let mut jobs = self.lease_jobs(shard, &mut filter, to, facts, &mut findings).await?;
        if jobs.iter().filter(|job| has_own_stored_body(job)).count() * body_bytes >= BACKGROUND_BYTES_MIN {
            self.read_in_background(shard, &mut jobs).await;
        }
        if (is_remote || jobs.is_empty())
            && let Some(slot) = self.node_state.shard(shard)
            && let Some(index) = slot.index.load_full()
        {
            let busy = filter.sources.iter().filter(|&&source| !index.is_empty(source));
            let left = busy.map(|&source| match is_remote {
                true => self.node_state.hint_for_others(slot, source, &index, facts),
                false => slot.view.copy(source, &index, facts),
            });
            findings.left = Some(left.filter(|hint| hint.ready > 0).collect());
        }
        if !jobs.is_empty() && self.node_state.dispatch.places().has_failures() {
            self.node_state.dispatch.places().change_health(|health| health.started(&filter.place, jobs.len() as u32));
        }
        if !is_remote && !jobs.is_empty() {
            self.note_served(shard, facts.mono_ms);
        }
        Ok((self.hand_out_within(shard, jobs, &filter.queue, room)?, findings))
    }

    fn note_served(&self, shard: u16, now_ms: u64) {
        self.node_state.shard(shard).inspect(|slot| slot.served_ms.store(now_ms, Ordering::Relaxed));
    }

    /// How many further shards can share a reply, if each must have room for a few of the largest recent bodies.
    pub fn fillers_max(&self) -> usize {
        (BODIES_BYTES_MAX / (3 * self.largest_body.load(Ordering::Relaxed)).max(1)).saturating_sub(1)
    }

    /// Reads stored bodies without blocking this thread, which may run a reactor. [`Self::hand_out`] reads those that
    /// are left, and reports any error.
    async fn read_in_background(&self, shard: u16, jobs: &mut [LeasedJob]) {
        let Some(store) = self.node_state.shard(shard).and_then(|slot| slot.store.load_full()) else { return };
        let mut bytes = 0;
        for step in jobs.chunks_mut(self.step_jobs()) {
            let Ok(permit) = BACKGROUND_READS.try_acquire() else { return };
            let seqs: Vec<u64> = step.iter().filter(|job| has_own_stored_body(job)).map(|job| job.seq).collect();
            if seqs.is_empty() {
                continue;
            }
            let store = store.clone();
            let read = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                store.bodies(&seqs)
            });
            let Ok(Ok(found)) = read.await else { return };
            for (job, body) in step.iter_mut().filter(|job| has_own_stored_body(job)).zip(found) {
                let Some(body) = body else { return };
                bytes += body.len();
                job.body = Body::Here(body);
            }
            if bytes >= BODIES_BYTES_MAX {
                return;
            }
        }
    }

    /// The number of jobs whose bodies are read together.
    fn step_jobs(&self) -> usize {
        (BODIES_STEP_BYTES / self.body_bytes.load(Ordering::Relaxed).max(1)).clamp(BODIES_STEP_MIN, BODIES_STEP_MAX)
    }

    /// Converts leased jobs to the leases that their worker gets.
    pub fn hand_out(&self, shard: u16, jobs: LeasedJobs, queue: &QueueEntry) -> Result<Vec<v1::Lease>, Fault> {
        self.note_served(shard, self.node_state.clock.mono_ms());
        self.hand_out_within(shard, jobs, queue, Room::of(&Selection::default()))
    }

    fn hand_out_within(
        &self,
        shard: u16,
        jobs: LeasedJobs,
        queue: &QueueEntry,
        room: Room,
    ) -> Result<Vec<v1::Lease>, Fault> {
        if jobs.is_empty() {
            return Ok(Vec::new());
        }
        Counters::add(&self.node_state.counters.leased, jobs.len() as u64);
        self.with_bodies(shard, jobs, queue, room)
    }

    /// Tries again if the jobs found are no longer ready, or if more quota can be collected under a cap.
    async fn lease_jobs(
        &self,
        shard: u16,
        filter: &mut LeaseFilter,
        to: Recipient,
        facts: &Facts,
        findings: &mut Findings,
    ) -> Result<LeasedJobs, Fault> {
        for _ in 0..STALE_TRIES {
            let mut jobs = match filter.task {
                Some(_) => {
                    let filter = Box::new(filter.clone());
                    self.ask(shard, to.clone(), |to, reply| JobRequest::LeaseTask { filter, to, reply }).await?
                }
                None => {
                    let popped;
                    (popped, findings.passed) = self.pick(shard, filter, facts);
                    if popped.is_empty() {
                        break;
                    }
                    self.ask(shard, to.clone(), |to, reply| JobRequest::Lease { popped, to, reply }).await?
                }
            };
            match jobs.short.take() {
                None if jobs.is_empty() && filter.task.is_none() && !to.spare_only => {}
                None => return Ok(jobs),
                Some(capped) if self.collect(shard, capped.clone()).await => {}
                Some(capped) if filter.task.is_none() => {
                    filter.selection.full.push(capped.clone());
                    findings.full.push(capped);
                }
                Some(_) => break,
            }
        }
        Ok(LeasedJobs::default())
    }

    async fn collect(&self, shard: u16, capped: Capped) -> bool {
        match self.collector.get() {
            Some(collect) => collect(shard, capped).await,
            None => false,
        }
    }

    /// Takes part in a quota collection. `None`: the shard cannot take part now.
    pub async fn quota(&self, shard: u16, call: QuotaCall) -> Option<ShardQuota> {
        let (reply, answer) = oneshot::channel();
        self.request(shard, Request::Own(JobRequest::Quota { call, reply })).ok()?;
        in_time(answer, COMMAND_TIMEOUT, shard).await.ok()?
    }

    async fn ask(
        &self,
        shard: u16,
        to: Recipient,
        request: impl FnOnce(Recipient, LeaseReply) -> JobRequest,
    ) -> Result<LeasedJobs, Fault> {
        let inbox = self.node_state.shard(shard).and_then(|slot| slot.inbox.load().as_ref().map(Arc::downgrade));
        let (reply, answer) = LeaseReply::new(to.session, inbox.unwrap_or_default());
        self.request(shard, Request::Own(request(to, reply)))?;
        in_time(answer, COMMAND_TIMEOUT, shard).await?
    }

    fn pick(&self, shard: u16, filter: &LeaseFilter, facts: &Facts) -> (Vec<Popped>, Option<Passed>) {
        let node_state = &*self.node_state;
        let Some(index) = node_state.shard(shard).and_then(|s| s.index.load_full()) else { return Default::default() };
        let busy: Vec<u32> = filter.sources.iter().copied().filter(|&source| !index.is_empty(source)).collect();
        let picked = filter.pick(&index, facts, node_state);
        for source in busy.into_iter().filter(|&source| index.is_empty(source)) {
            node_state.dispatch.updates().emptied(shard, source);
        }
        picked
    }

    /// Adds the bodies, which only this node is sure to have. Jobs whose bodies do not fit in one reply or cannot be
    /// read return to the shard when `jobs` is dropped.
    fn with_bodies(
        &self,
        shard: u16,
        jobs: LeasedJobs,
        queue: &QueueEntry,
        room: Room,
    ) -> Result<Vec<v1::Lease>, Fault> {
        let store = self.node_state.shard(shard).and_then(|s| s.store.load_full());
        let store = store.ok_or_else(|| Fault::not_leader(shard))?;
        let mut leases = Vec::with_capacity(jobs.len());
        let (mut bytes, mut largest) = (0, self.largest_body.load(Ordering::Relaxed) * 255 / 256);
        let overlap =
            self.node_state.meta.load().outages().get(&queue.name).is_some_and(|outages| outages.allow_overlap);
        let mut set_aside = 0;
        'steps: for step in jobs.chunks(self.step_jobs()) {
            let bodies = match bodies(&store, step).or_else(|error| self.readable_bodies(shard, &store, step, error)) {
                Ok(bodies) => bodies,
                Err(error) => {
                    // A damaged replica may stop leading before it has taken the jobs back. After `NotLeader`, the
                    // worker tells the next leader which jobs it holds, so that the others lose no attempt.
                    let fault = self.node_state.retry_if_damaged(shard, error.into_fault());
                    if leases.is_empty() || fault.code.is_retryable() {
                        return Err(fault);
                    }
                    break;
                }
            };
            for (job, body) in step.iter().zip(bodies) {
                let Some(body) = body else {
                    jobs.end(unreadable::result(&store, job));
                    set_aside += 1;
                    continue;
                };
                let size = body.len() + job.trace.as_ref().map_or(0, |trace| trace.bytes());
                largest = largest.max(size);
                if bytes + size > room.bytes && leases.len() >= room.least_jobs {
                    break 'steps;
                }
                bytes += size;
                leases.push(lease(shard, job, body, queue, overlap));
            }
        }
        self.largest_body.store(largest, Ordering::Relaxed);
        if let Some(average) = bytes.checked_div(leases.len()) {
            let before = self.body_bytes.load(Ordering::Relaxed);
            let full = leases.len() < jobs.len();
            self.body_bytes.store(if full { average } else { (7 * before + average) / 8 }, Ordering::Relaxed);
        }
        // Leadership may have moved while the bodies were read, and only a leader can take back the jobs that did not
        // fit. They would expire and lose an attempt, so make the worker settle with the next leader instead.
        if leases.len() < jobs.len() && self.node_state.shard(shard).is_none_or(|slot| slot.index.load().is_none()) {
            return Err(Fault::not_leader(shard));
        }
        jobs.delivered(leases.len() + set_aside);
        Ok(leases)
    }
}

/// The shared body of an array does not count, because it is usually cached.
fn has_own_stored_body(job: &LeasedJob) -> bool {
    matches!(job.body, Body::Stored(at) if at == job.seq)
}

/// The bodies of `jobs`, in the same order. Fails unless it has all of them.
fn bodies(store: &StateStore, jobs: &[LeasedJob]) -> Result<Vec<Option<Bytes>>, Error> {
    let stored = jobs.iter().filter_map(|job| match job.body {
        Body::Stored(at) => Some(at),
        Body::Here(_) => None,
    });
    let stored: Vec<u64> = stored.collect();
    let mut found = if stored.is_empty() { Vec::new() } else { store.bodies(&stored)? }.into_iter();
    let mut body = |job: &LeasedJob| match &job.body {
        Body::Here(body) => Ok(body.clone()),
        // This does not prove damage, because the job may have ended since it was leased.
        Body::Stored(at) => found.next().flatten().ok_or_else(|| Error::Read {
            what: "the body of a job",
            reason: format!("the state store in {} does not contain job body {at}", store.dir().display()),
        }),
    };
    jobs.iter().map(|job| body(job).map(Some)).collect()
}

fn lease(shard: u16, job: &LeasedJob, body: Bytes, queue: &QueueEntry, queue_allows_overlap: bool) -> v1::Lease {
    v1::Lease {
        job_id: ShardId(shard).id(job.seq),
        attempt: job.attempt,
        ttl_ms: queue.queue.lease_ttl_ms,
        heartbeat_ms: queue.queue.heartbeat_ms,
        body,
        body_type: job.body_type.to_string(),
        wall_time_s: job.wall_time_s,
        queue: queue.name.clone(),
        run_s: job.run_s,
        priority: (*job.body_type == *pilot::BODY_TYPE).then_some(job.priority),
        needs: Some(job.needs),
        counts: job.counts.clone(),
        task_id: ShardId(shard).id(job.task),
        index: job.index,
        owner: job.owner.as_deref().unwrap_or_default().to_owned(),
        spare_attempt: job.spare_attempt,
        runs_once: job.runs_once,
        allows_overlap: job.allows_overlap || queue_allows_overlap,
        lost_workers: job.lost_workers,
        trace_context: job.trace.as_ref().map(|trace| v1::TraceContext {
            traceparent: trace.parent.to_string(),
            tracestate: trace.state.to_string(),
        }),
        memory_limit_mib: job.memory_limit_mib,
        outage_grace_s: if job.has_named_limit { 0 } else { moso_proto::worker::OUTAGE_GRACE_S_MAX },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local_shards::local::tests::leader;
    use crate::shared_state::request::tests::{job, released};
    use futures::FutureExt;

    #[test]
    fn a_missing_body_is_an_error() {
        let (dir, shared) = (tempfile::tempdir().unwrap(), moso_store::SharedRocks::new(&Default::default()).unwrap());
        let store = StateStore::open(dir.path(), 1, &shared).unwrap();
        let error = bodies(&store, &[LeasedJob { body: Body::Stored(5), ..job(5) }]).unwrap_err();
        assert!(error.to_string().contains("does not contain job body 5"), "{error}");
    }

    #[test]
    fn a_lease_that_meets_damage_is_returned_and_left_to_the_next_leader() {
        let (dir, shared) = (tempfile::tempdir().unwrap(), moso_store::SharedRocks::new(&Default::default()).unwrap());
        let store = StateStore::open(dir.path(), 1, &shared).unwrap();
        store.stand_in();
        let (shards, inbox) = leader();
        let slot = shards.node_state.shard(1).unwrap();
        slot.store.store(Some(Arc::new(store)));
        slot.replicas.store(vec![1, 2, 3].into());
        // The unreadable body is in the first step, or in a later one.
        for last in [1, BODIES_STEP_MAX as u64 + 1] {
            let (reply, mut answer) = LeaseReply::new(7, Arc::downgrade(&inbox));
            reply.send(Ok((1..last).map(job).chain([LeasedJob { body: Body::Stored(last), ..job(last) }]).collect()));
            let fault = shards.hand_out(1, answer.try_recv().unwrap().unwrap(), &QueueEntry::default()).unwrap_err();
            assert_eq!(fault.code, moso_proto::Code::NotLeader);
            assert_eq!(released(&inbox), Some((7, (1..=last).collect::<Vec<u64>>())));
        }
    }

    #[test]
    fn a_former_leader_hands_out_all_jobs_or_none() {
        let (dir, shared) = (tempfile::tempdir().unwrap(), moso_store::SharedRocks::new(&Default::default()).unwrap());
        let (shards, inbox) = leader();
        let slot = shards.node_state.shard(1).unwrap();
        slot.store.store(Some(Arc::new(StateStore::open(dir.path(), 1, &shared).unwrap())));
        slot.index.store(None);
        for (bytes, expected) in [(1, Ok(2)), (BODIES_BYTES_MAX, Err(moso_proto::Code::NotLeader))] {
            let (reply, mut answer) = LeaseReply::new(7, Arc::downgrade(&inbox));
            let jobs = (1..=2).map(|seq| LeasedJob { body: Body::Here(vec![0_u8; bytes].into()), ..job(seq) });
            reply.send(Ok(jobs.collect()));
            let leases = shards.hand_out(1, answer.try_recv().unwrap().unwrap(), &QueueEntry::default());
            assert_eq!(leases.map(|leases| leases.len()).map_err(|fault| fault.code), expected);
        }
    }

    #[tokio::test]
    async fn a_background_read_leaves_shared_and_missing_bodies() {
        let (dir, shared) = (tempfile::tempdir().unwrap(), moso_store::SharedRocks::new(&Default::default()).unwrap());
        let store = StateStore::open(dir.path(), 1, &shared).unwrap();
        let mut batch = store.writer();
        [1_u8, 2, 4].into_iter().for_each(|seq| batch.put_body(seq.into(), &[seq]));
        store.commit(batch, moso_store::Applied { index: 1, term: 1 }, Some(&Default::default())).unwrap();
        let (shards, _inbox) = leader();
        shards.node_state.shard(1).unwrap().store.store(Some(Arc::new(store)));
        let mut jobs =
            [(1, 1), (3, 2), (4, 4), (5, 5)].map(|(seq, at)| LeasedJob { body: Body::Stored(at), ..job(seq) });
        shards.read_in_background(1, &mut jobs).await;
        let read = jobs.map(|job| if let Body::Here(body) = job.body { Some(body[0]) } else { None });
        assert_eq!(read, [Some(1), None, Some(4), None]);
    }

    #[tokio::test]
    async fn jobs_leased_for_a_future_that_was_dropped_go_back() {
        for dropped_first in [true, false] {
            let (shards, inbox) = leader();
            let to = Recipient { session: 7, ..Recipient::default() };
            let mut asking =
                Box::pin(shards.ask(1, to, |to, reply| JobRequest::Lease { popped: Vec::new(), to, reply }));
            assert!(asking.as_mut().now_or_never().is_none());
            let Some((Request::Own(JobRequest::Lease { reply, .. }), _)) = inbox.take() else {
                panic!("no lease was asked for")
            };
            if dropped_first {
                drop(asking);
                reply.send(Ok(vec![job(5)]));
            } else {
                reply.send(Ok(vec![job(5)]));
                assert!(inbox.is_empty(), "the answer is on its way");
                drop(asking);
            }
            assert_eq!(released(&inbox), Some((7, vec![5])));
        }
    }
}
