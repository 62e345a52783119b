//! A shard of jobs: leases, results and heartbeats of its workers, and the state that other threads see.

use super::leased::leased;
use super::outcomes::Outcomes;
use super::stages::Stages;
use super::waking::{wake_all_queues, wake_waiting};
use super::{Context, Group, Kind, Turned, rules};
use crate::local_shards::snapshot::Loaded;
use crate::model::calls::HeartbeatCall;
use crate::model::hints::ShardStatus;
use crate::net::peer::Peers;
use crate::shared_state::awaiting::{Awaiting, Caller};
use crate::shared_state::names::Named;
use crate::shared_state::request::{CommandReply, JobRequest, LeaseReply, Request};
use crate::shared_state::shards::Shards;
use crate::shared_state::{NodeState, ShardSlot};
use moso_base::error::Error;
use moso_queue::dispatch::caps::{Capped, QuotaCall, ShardQuota};
use moso_queue::dispatch::pick::Recipient;
use moso_queue::dispatch::quotas::ShardQuotas;
use moso_queue::dispatch::ready::Popped;
use moso_queue::dispatch::usage::Usage;
use moso_queue::leader::leases::{Grant, grant, pick_from_task, ttl_ms, usage, used_of};
use moso_queue::leader::schedules;
use moso_queue::meta::MetaView;
use moso_queue::records::class::Numbers;
use moso_queue::records::command::{Command, JobResult, Reply, is_submission};
use moso_queue::records::job::{Progress, Used};
use moso_queue::{Fault, Machine, ReadyIndex};
use moso_shard::core::{Answer, Rejected};
use moso_shard::jobs::{Events, Jobs, LeaseTo};
use moso_shard::machine::Priority;
use moso_shard::members::Members;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// Maximum requests taken from a shard's inbox in one turn, to bound the delay of other shards.
const REQUESTS_PER_TURN: usize = 4_096;
/// Maximum work taken from a shard's inbox in one turn, in steps of [`Request::work`]: a few ms.
const WORK_PER_TURN: usize = 20_000;
/// Interval for summing up resource usage over all classes, ms.
const USAGE_MS: u64 = 200;
/// The interval if nothing was applied, ms. An operator may still have changed which users have caps.
const USAGE_IDLE_MS: u64 = 2_000;
/// The state is flushed after this many bytes of log, which take about a second to replay after a crash.
const FLUSH_BYTES: u64 = 24 << 20;
/// The same if fewer than [`FLUSH_JOBS`] have come or gone: large bodies are quick to replay, and each flush writes the
/// live ones.
const FLUSH_BYTES_MAX: u64 = 72 << 20;
const FLUSH_JOBS: u64 = 8_192;
/// The state is also flushed after this time if anything was applied, ms.
const FLUSH_MS: u64 = 300_000;

/// Where to send the reply to a command, and when the shard received it, monotonic µs.
pub enum Waiter {
    Command(CommandReply, u64),
    /// The last field is what was charged to the shard's quotas.
    Lease(LeaseReply, u64, Vec<(Capped, u64)>),
}

/// What this node keeps for a shard of jobs besides its replica.
#[derive(Default)]
pub struct JobShard {
    usage_ms: u64,
    /// The applied index at the last summing of usage, and whether this replica led.
    usage_at: (u64, bool),
    stages: Stages,
    quotas: ShardQuotas,
    outcomes: Outcomes,
    awaiting: Awaiting,
    lead: super::jumps::Lead,
    /// [`Group::turnover`] when the last flush began.
    flushed_turnover: u64,
    /// What was last published.
    is_used: bool,
    named: Numbers,
    index: Weak<ReadyIndex>,
}

impl Kind for JobShard {
    type Machine = Jobs;
    type Waiter = Waiter;

    const RETURNS: bool = true;

    fn take_requests(group: &mut Group<Self>, cx: &Context<'_>) -> bool {
        let Some(slot) = cx.node_state.shard(group.shard) else { return false };
        let inbox = slot.inbox.load();
        let Some(inbox) = inbox.as_ref() else { return false };
        let mut any = false;
        while let Some(popped) = slot.returned.pop() {
            any = true;
            group.core().put_back(&popped);
        }
        let mut work = 0;
        for _ in 0..REQUESTS_PER_TURN {
            if work >= WORK_PER_TURN {
                break;
            }
            let Some((request, since)) = inbox.take() else { return any };
            let now = cx.clock.mono_us();
            if work == 0 {
                group.kind.stages.queue.record(since.elapsed());
            }
            let is_volatile = matches!(request, Request::Own(JobRequest::Heartbeat { .. } | JobRequest::Await(_)));
            work += request.work();
            group.take(request, now, cx);
            // A heartbeat is answered at once, and needs a turn only if it has logged the progress of a job.
            any = any || !is_volatile || group.raft.has_work();
        }
        inbox.wake();
        any
    }

    fn before_answers(group: &mut Group<Self>, cx: &Context<'_>) {
        group.kind.stages.applied_us = cx.clock.mono_us();
        group.publish_use(&cx.node_state.shards);
        let numbers = group.core().state().classes().named();
        if std::mem::replace(&mut group.kind.named, numbers) != numbers
            && let Some(slot) = cx.node_state.shard(group.shard)
        {
            *slot.named.lock() = Named { numbers, since_ms: cx.clock.mono_ms() };
        }
    }

    fn answer(group: &mut Group<Self>, waiter: Waiter, answer: Answer<Reply>) {
        let (Waiter::Command(_, since_us) | Waiter::Lease(_, since_us, _)) = &waiter;
        group.kind.stages.answered(*since_us);
        if let Waiter::Lease(_, _, taken) = &waiter {
            group.kind.quotas.settled(taken);
        }
        match (waiter, answer) {
            (waiter, Answer::Unknown) => fail(waiter, Fault::not_leader(group.shard)),
            (Waiter::Command(reply, _), Answer::Reply(Reply::Refused(refusal))) => {
                drop(reply.send(Err(refusal.into())));
            }
            (Waiter::Command(reply, _), Answer::Reply(answer)) => drop(reply.send(Ok(answer))),
            (Waiter::Lease(reply, ..), Answer::Reply(Reply::Leased(jobs))) => {
                let core = group.core();
                let mut leases = Vec::with_capacity(jobs.len());
                leases.extend(jobs.into_iter().filter_map(|(seq, attempt)| leased(core, seq, attempt)));
                reply.send(Ok(leases));
            }
            (Waiter::Lease(..), Answer::Reply(reply)) => {
                unreachable!("a lease is answered with jobs, not {reply:?}")
            }
        }
    }

    fn publish(group: &mut Group<Self>, turned: &Turned, events: &mut Events, cx: &Context<'_>) -> Result<(), Error> {
        group.kind.stages.turned(turned, group.core().replica_ref().applied_index());
        let Some(slot) = cx.node_state.shard(group.shard) else { return Ok(()) };
        slot.commit_us.store(group.kind.stages.commit_us, Ordering::Relaxed);
        group.publish_use(&cx.node_state.shards);
        if turned.restored {
            slot.store.store(Some(group.store.current().clone()));
        }
        for class in events.ready.drain(..) {
            let core = group.raft.core_ref();
            wake_waiting(core.state(), group.shard, class, core.index(), &cx.node_state.dispatch);
        }
        if !events.outcomes.is_empty() {
            slot.ended.notify_waiters();
        }
        group.answer_awaiting(events);
        for (class, state, jobs) in events.outcomes.drain(..) {
            group.kind.outcomes.add(&class, state, jobs);
        }
        if let Some(jump) = events.jump.take() {
            super::jumps::log_jump(group.shard, jump, cx.node_state.node);
        }
        if !events.signals.is_empty() {
            cx.outbound.signals(group.shard, events.signals.drain(..));
        }
        let published = slot.index.load();
        let current = group.raft.core_ref().index();
        if published.as_ref().map(Arc::as_ptr) != current.map(Arc::as_ptr) {
            group.kind.index = current.map(Arc::downgrade).unwrap_or_default();
            slot.index.store(current.cloned());
            if published.is_none() {
                group.kind.quotas.begin(cx.clock.wall_ms(), cx.clock.mono_ms());
            }
            if current.is_some() {
                // Not before: the history drops what it was told of a shard that this node does not serve.
                if slot.leader.swap(cx.node_state.node, Ordering::Relaxed) != cx.node_state.node {
                    cx.node_state.ends().begin(group.shard);
                }
                cx.node_state.dispatch.updates().all();
                wake_all_queues(current, &cx.node_state.dispatch);
            }
        }
        slot.applied.store(group.core().replica_ref().applied_index(), Ordering::Relaxed);
        if group.is_usage_due(turned.start.mono_ms) {
            group.publish_usage(slot, turned.start.mono_ms, cx.node_state);
        }
        Ok(())
    }

    fn is_published(group: &Group<Self>, now_ms: u64) -> bool {
        // A tick may replace the ready index.
        let index_stays = |index: &Arc<_>| Weak::as_ptr(&group.kind.index) == Arc::as_ptr(index);
        group.core().index().is_none_or(index_stays) && !group.is_usage_due(now_ms)
    }

    fn role_changed(&mut self) {
        self.stages.forget();
        self.awaiting = Awaiting::default();
        self.quotas = ShardQuotas::default();
    }

    fn members(group: &Group<Self>, view: &MetaView, _peers: &Peers) -> Members {
        Members { voters: view.shards().wanted(group.shard).into_iter().collect(), ..Members::default() }
    }

    fn preferred(group: &Group<Self>, node_state: &NodeState) -> Option<u32> {
        node_state.shard(group.shard).map(|slot| slot.preferred())
    }

    fn needs_flush(group: &Group<Self>, age_ms: u64, keep_bytes: u64) -> bool {
        let bytes = group.raft.unflushed_bytes();
        let is_few = group.turnover().saturating_sub(group.kind.flushed_turnover) < FLUSH_JOBS;
        let most = if is_few { FLUSH_BYTES_MAX } else { FLUSH_BYTES };
        bytes >= most.min(keep_bytes) || bytes > 0 && age_ms >= FLUSH_MS
    }

    fn flush_begun(group: &mut Group<Self>, node_state: &NodeState) {
        group.kind.flushed_turnover = group.turnover();
        if let Some(slot) = node_state.shard(group.shard) {
            *slot.expiry.lock() = node_state.expiry(group.core().state());
        }
    }

    fn loaded(machine: Loaded) -> Option<Machine> {
        match machine {
            Loaded::Jobs(machine) => Some(*machine),
            Loaded::Objects(_) => None,
        }
    }
}

impl Group<JobShard> {
    /// Grows with each job that is submitted or ends.
    fn turnover(&self) -> u64 {
        self.core().state().next_seq() + self.core().state().ended_jobs()
    }

    fn publish_use(&mut self, shards: &Shards) {
        if !self.kind.is_used && self.core().state().next_seq() > 1 {
            self.kind.is_used = true;
            shards.note_used(self.shard);
        }
    }

    fn usage_at(&self) -> (u64, bool) {
        (self.core().replica_ref().applied_index(), self.core().serves())
    }

    fn is_usage_due(&self, now_ms: u64) -> bool {
        now_ms >= self.kind.usage_ms + if self.usage_at() == self.kind.usage_at { USAGE_IDLE_MS } else { USAGE_MS }
    }

    fn publish_usage(&mut self, slot: &ShardSlot, now_ms: u64, node_state: &NodeState) {
        let ((_, led), leads) = (self.kind.usage_at, self.core().serves());
        (self.kind.usage_ms, self.kind.usage_at) = (now_ms, self.usage_at());
        let ready = moso_queue::leader::select::counts::backlogs(self.core().state());
        slot.status.store(Arc::new(self.status(leads, ready.values().map(|backlog| backlog.jobs).sum())));
        // The rest stays empty for as long as this replica follows.
        if !leads && !led && self.kind.outcomes.is_empty() {
            return;
        }
        let (machine, meta) = (self.raft.core_ref().state(), node_state.meta.load());
        if leads {
            self.kind.lead.look(machine, node_state);
        }
        self.kind.outcomes.publish(&meta);
        self.kind.awaiting.tidy(now_ms, |seq| machine.is_live(seq));
        slot.view.tidy(self.core().index().map(Arc::as_ref));
        slot.usage.store(Arc::new(if leads { usage(machine, &meta) } else { Usage::default() }));
        let ready = if leads { ready } else { Default::default() };
        // Jobs also become ready without a wake-up: when they are put back, or fed from arrays.
        ready.keys().for_each(|&queue| drop(node_state.dispatch.busy().get_or_insert(queue)));
        slot.ready.store(Arc::new(ready));
        slot.has_effects.store(leads && machine.has_effects_due(), Ordering::Relaxed);
        slot.has_claims.store(leads && machine.claims() > 0, Ordering::Relaxed);
        slot.schedules_wake_ms.store(schedules::wake_ms(machine), Ordering::Relaxed);
        slot.pending.store(self.core().has_pending(), Ordering::Relaxed);
    }

    fn take(&mut self, request: Request, now: u64, cx: &Context<'_>) {
        match request {
            Request::Command { bytes, reply } if is_submission(&bytes) => {
                let taker = self.taker(&bytes, cx);
                if self.command(&bytes, reply, now)
                    && let Some(taker) = taker
                {
                    self.give(taker, now);
                }
            }
            Request::Command { bytes, reply } => {
                let bytes = rules::add_to(bytes, self.core().state(), cx.node_state);
                self.raft.core().log_progress_before(&bytes);
                self.command(&bytes, reply, now);
            }
            Request::Query(query) => self.raft.read(query),
            Request::Own(JobRequest::Peek(query)) => self.raft.peek(query),
            Request::Own(JobRequest::Await(callers)) => self.add_awaiting(callers, cx.clock.mono_ms()),
            Request::Own(JobRequest::Result { result, reply }) => {
                self.complete(&result);
                let bytes = self.as_its_session(*result);
                let bytes = rules::add_to(bytes.into(), self.core().state(), cx.node_state);
                self.command(&bytes, reply, now);
            }
            Request::Own(JobRequest::Lease { popped, to, reply }) => {
                let granted = self.grant(popped, &to, cx);
                // The caller reads the index as soon as it has the reply.
                self.core().put_back(&granted.over);
                self.lease(granted, &to, now, reply);
            }
            Request::Own(JobRequest::LeaseTask { filter, to, reply }) => match self.core().room(Priority::Medium) {
                Ok(()) => {
                    let picked = pick_from_task(self.core().state(), &filter, cx.node_state, cx.clock.wall_ms());
                    let granted = self.grant(picked, &to, cx);
                    self.lease(granted, &to, now, reply);
                }
                Err(rejected) => self.reject(rejected, Waiter::Lease(reply, now, Vec::new())),
            },
            Request::Own(JobRequest::Quota { call, reply }) => {
                let now_ms = cx.clock.mono_ms();
                let _ = reply.send(self.core().sure(now_ms).then(|| self.collect(&call, now_ms)).flatten());
            }
            Request::Own(JobRequest::Heartbeat { call, reply }) => {
                let HeartbeatCall { session, beats, settled, measured, waits, log_url, work_done } = call;
                let answer = self.raft.core().heartbeat(session, &beats, settled, cx.clock.mono_ms());
                if answer.is_some() {
                    self.measured(session, measured, &log_url, cx.clock.wall_ms());
                    self.raft.core().waiting(session, &beats, waits);
                    self.raft.core().set_work_done(session, work_done);
                }
                let _ = reply.send(answer);
            }
            Request::Own(JobRequest::Waits(reply)) => drop(reply.send(self.raft.core().waits())),
            Request::Own(JobRequest::Met(waits)) => self.raft.core().met(waits),
            Request::Own(JobRequest::Gone { tasks, reply }) => {
                if self.core().serves() {
                    let machine = self.core().state();
                    let gone = tasks.into_iter().filter(|&task| machine.task(task).is_none()).collect();
                    let _ = reply.send((machine.rounds(), gone));
                }
            }
        }
    }

    fn add_awaiting(&mut self, callers: Vec<(u64, Caller)>, now_ms: u64) {
        // A replaced leader could still apply an end after which the caller has retried the job.
        if self.core().sure(now_ms) {
            let machine = self.raft.core_ref().state();
            self.kind.awaiting.add(callers, |seq| machine.is_live(seq));
        }
    }

    fn answer_awaiting(&mut self, events: &mut Events) {
        let (machine, count) = (self.raft.core_ref().state(), events.outcomes.iter().map(|it| u64::from(it.2)).sum());
        self.kind.awaiting.ended(count, events.ends.drain(..), |seq| machine.is_live(seq));
        self.kind.awaiting.note_round(machine.rounds());
    }

    fn collect(&mut self, call: &QuotaCall, now_ms: u64) -> Option<ShardQuota> {
        let used = used_of(self.raft.core_ref().state(), &call.capped);
        self.kind.quotas.collect(call, now_ms, used)
    }

    /// Returns whether the command will be proposed.
    fn command(&mut self, bytes: &[u8], reply: CommandReply, now: u64) -> bool {
        self.kind.stages.gather(now);
        let taken = self.raft.core().command(bytes, Waiter::Command(reply, now));
        taken.map_err(|(rejected, waiter)| self.reject(rejected, waiter)).is_ok()
    }

    /// Encodes a result from a worker without a session, using the session that holds the attempt's lease, if known
    /// here. The result is checked again when it is applied.
    fn as_its_session(&self, result: JobResult) -> Vec<u8> {
        let job = self.core().state().job(result.seq).filter(|job| job.attempt == result.attempt);
        let session = job.map_or(0, |job| job.session);
        Command::Results { session, results: vec![result] }.to_bytes()
    }

    fn measured(&mut self, session: u64, all: Vec<(u64, u32, Used)>, log_url: &str, heartbeat_ms: u64) {
        let progress = |(seq, attempt, used)| Progress { seq, attempt, used, heartbeat_ms, log_url: log_url.into() };
        self.raft.core().measured(session, all.into_iter().map(progress));
    }

    /// Logs what a pilot has said before, if its result leaves some of that out.
    fn complete(&mut self, result: &JobResult) {
        let jobs = self.core().state();
        let Some(said) = jobs.job(result.seq).and_then(|job| jobs.jobs().progress(job)) else { return };
        let is_whole = result.report.as_ref().is_some_and(|report| {
            let has_log = said.log_url.is_empty() || String::from_utf8_lossy(&report.details).contains(&*said.log_url);
            has_log && (report.cpu_ms > 0 || said.used.cpu_ms == 0)
        });
        if !is_whole {
            self.raft.core().log_progress([result.seq]);
        }
    }

    fn grant(&mut self, picked: Vec<Popped>, to: &Recipient, cx: &Context<'_>) -> Grant {
        let (machine, meta) = (self.raft.core_ref().state(), cx.node_state.meta.load());
        grant(machine, picked, to, &mut self.kind.quotas, &meta, cx.clock.mono_ms())
    }

    fn lease(&mut self, Grant { allowed, taken, short, .. }: Grant, to: &Recipient, now: u64, reply: LeaseReply) {
        self.kind.stages.gather(now);
        if allowed.is_empty() {
            return reply.none(short);
        }
        let ttl_ms = ttl_ms(self.core().state(), &allowed, to.ttl_ms);
        let to = LeaseTo { session: to.session, worker: &to.worker, ttl_ms, request: to.request, queue: to.queue };
        let (waiter, rejected) = match self.raft.core().lease(&allowed, &to, Waiter::Lease(reply, now, taken)) {
            Ok(None) => return,
            Ok(Some(waiter)) => (waiter, None),
            Err((rejected, waiter)) => (waiter, Some(rejected)),
        };
        if let Waiter::Lease(reply, _, taken) = waiter {
            self.kind.quotas.settled(&taken);
            match rejected {
                Some(rejected) => self.reject(rejected, Waiter::Lease(reply, now, taken)),
                None => reply.none(None),
            }
        }
    }

    fn reject(&self, rejected: Rejected, waiter: Waiter) {
        let fault = match rejected {
            Rejected::NotLeader => Fault::not_leader(self.shard),
            Rejected::Busy => Fault::busy(self.shard),
        };
        fail(waiter, fault);
    }

    fn status(&self, leads: bool, ready: u64) -> ShardStatus {
        let replica = self.core().replica_ref();
        let progress = replica.progress();
        let jobs = self.core().state();
        ShardStatus {
            shard: self.shard,
            term: replica.term(),
            commit: replica.committed_index(),
            applied: replica.applied_index(),
            lag: progress.iter().map(|p| p.lag).max().unwrap_or(0),
            matched: if leads { self.raft.cut_to() } else { 0 },
            settled: if leads { self.raft.settled() } else { 0 },
            live: jobs.live(),
            ready,
            leased: jobs.classes().iter().map(|(_, class)| class.leased()).sum(),
            ended: jobs.ended_jobs(),
            classes: jobs.classes().count() as u32,
            job_bytes: self.core().memory_bytes() as u64,
        }
    }
}

fn fail(waiter: Waiter, fault: Fault) {
    match waiter {
        Waiter::Command(reply, _) => drop(reply.send(Err(fault))),
        Waiter::Lease(reply, ..) => reply.send(Err(fault)),
    }
}
