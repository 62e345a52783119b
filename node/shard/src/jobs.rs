//! The jobs of a data shard as a [`Machine`](crate::Machine), and the work of its leader: leases, heartbeats, and
//! periodic tasks.

mod clock;
pub mod downtimes;
mod leading;
pub mod leases;
mod periodic;
mod progress;
mod settlements;
pub mod timeouts;

use crate::core::{Core, Rejected};
use crate::limits::{HELD_BODIES_IDLE_MS, PACED_READY_MS_MAX};
use crate::machine::{Entry, Priority};
use bytes::Bytes;
use downtimes::Downtimes;
use leading::Leading;
use leases::ExpiryPolicy;
use moso_proto::{Code, JobState};
use moso_queue::base::limits::ENTRY_COMMANDS_MAX;
use moso_queue::dispatch::ready::Popped;
use moso_queue::leader::ready_jobs::Startable;
pub use moso_queue::leader::upstream::Wait;
use moso_queue::machine::unwritten::Changes;
use moso_queue::records::command::{
    Command, EntryBuilder, Reply, ResultStatus, has_results, is_chunk, is_submission, submissions_in,
};
use moso_queue::records::effect::{Jump, Signal};
use moso_queue::records::job::ClassKeyRef;
use moso_queue::records::job::WorkDone;
use moso_queue::{ClassId, Effects, Machine, ReadyIndex, Unwritten};
use std::ops::Range;
use std::sync::Arc;
use timeouts::TimeoutTable;

/// The operator's timing settings.
#[derive(Clone, Debug)]
pub struct Policy {
    pub expiry: ExpiryPolicy,
    pub timeouts: Arc<TimeoutTable>,
    pub downtimes: Arc<Downtimes>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// Jobs whose lease the session does not hold.
    pub lost: Vec<u64>,
    /// Jobs to kill, with their attempts.
    pub kill: Vec<(u64, u32)>,
    /// Whether the session's settled requests were recorded. Leases from them that it does not hold will be revoked.
    pub settled: bool,
}

/// The recipient of a lease.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTo<'a> {
    pub session: u64,
    pub worker: &'a str,
    /// Duration of the lease without a heartbeat.
    pub ttl_ms: u32,
    /// Number of the session's request that the lease is granted for; wraps around.
    pub request: u32,
    /// The leasing worker's queue. The jobs move to it; 0 leaves them where they are.
    pub queue: u32,
}

/// Results of applied entries for the owner. Collected only while this replica leads.
#[derive(Default)]
pub struct Events {
    /// Classes with new ready jobs; may contain duplicates.
    pub ready: Vec<ClassId>,
    /// Messages to workers about their jobs.
    pub signals: Vec<Signal>,
    /// Jobs that ended, as (queue, share, state, count).
    pub outcomes: Vec<(ClassKeyRef, JobState, u32)>,
    /// The numbers and records of jobs that ended.
    pub ends: Vec<(u64, Bytes)>,
    /// The last jump of the shard's time.
    pub jump: Option<Jump>,
}

/// A shard's jobs, and the volatile state of their leader.
pub struct Jobs {
    jobs: Machine,
    policy: Policy,
    leading: Option<Leading>,
    /// Effects of the entry being applied. Kept to reuse its memory.
    effects: Effects,
    unwritten: Unwritten,
    /// Limits the entries that stay in memory for their bodies after they were written.
    held_bytes_max: usize,
    /// When a tick last found unwritten changes.
    changed_ms: u64,
    is_starved: bool,
}

impl Jobs {
    pub fn new(jobs: Machine, policy: Policy) -> Self {
        Jobs {
            unwritten: Unwritten::new(&jobs),
            jobs,
            policy,
            leading: None,
            effects: Effects::default(),
            held_bytes_max: usize::MAX,
            changed_ms: 0,
            is_starved: false,
        }
    }

    /// Only a leader knows which ready jobs cannot start.
    pub fn startable(&self) -> Startable {
        self.leading.as_ref().map(|leading| leading.ready.startable(&self.jobs)).unwrap_or_default()
    }

    pub fn unwritten(&self) -> &Unwritten {
        &self.unwritten
    }

    /// Reserves leases whose end is being proposed: heartbeats cannot extend them, and no other command ends them.
    fn reserve(&mut self, leases: &[(u64, u32)]) {
        for &(seq, _) in leases {
            if let Some(mut job) = self.jobs.job_volatile(seq) {
                job.set_reserved(true);
            }
        }
    }
}

impl Entry for EntryBuilder {
    fn expecting(bytes: usize) -> Self {
        EntryBuilder::with_capacity((bytes + bytes / 2).min(crate::limits::ENTRY_BYTES_TARGET))
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.commands() < ENTRY_COMMANDS_MAX && self.len() + bytes <= crate::limits::ENTRY_BYTES_TARGET
    }

    fn push(&mut self, command: &[u8]) {
        self.push(command);
    }

    fn bytes(&self) -> usize {
        self.len()
    }

    fn finish(mut self, time_ms: u64) -> Bytes {
        EntryBuilder::finish(&mut self, time_ms)
    }
}

impl crate::Machine for Jobs {
    type State = Machine;
    type Entry = EntryBuilder;
    type Reply = Reply;
    type Events = Events;
    type Changes = Changes;

    fn state(&self) -> &Machine {
        &self.jobs
    }

    fn level(&self) -> u32 {
        self.jobs.level()
    }

    fn level_command(level: u32) -> Vec<u8> {
        Command::Level(level).to_bytes()
    }

    fn replace(&mut self, state: Machine) {
        self.unwritten = Unwritten::new(&state);
        self.jobs = state;
    }

    fn apply(
        &mut self,
        entry: Bytes,
        now_ms: u64,
        events: &mut Events,
        replies: &mut Vec<Reply>,
    ) -> Result<(), String> {
        let Jobs { jobs, policy, leading, effects, unwritten, .. } = self;
        jobs.apply(entry, effects, replies).map_err(|error| error.to_string())?;
        if let Some(leading) = leading {
            leading.take_effects(jobs, effects, now_ms, policy.expiry);
            events.signals.append(&mut effects.signals);
            events.outcomes.append(&mut effects.outcomes);
            let ends = effects.ended_jobs.iter().filter(|(.., record)| !record.is_empty());
            events.ends.extend(ends.map(|(seq, _, record)| (*seq, record.clone())));
            events.jump = effects.jump.or(events.jump);
            leading.ready.take_effects(jobs, effects, &mut events.ready);
        }
        unwritten.take(effects);
        effects.clear();
        Ok(())
    }

    fn next_seq(&self) -> u64 {
        self.jobs.next_seq()
    }

    fn has_live_job(&self, seqs: &std::ops::Range<u64>) -> bool {
        self.jobs.jobs().from(seqs.start).next().is_some_and(|job| job.seq < seqs.end)
    }

    fn take_changes(&mut self, log_bytes: usize) -> Changes {
        let changes = self.unwritten.detach(&self.jobs);
        if self.leading.is_some() {
            self.unwritten.hold_bodies(&self.jobs, &changes, log_bytes, self.held_bytes_max);
        }
        changes
    }

    fn has_many_changes(&self) -> bool {
        use crate::limits::{WRITE_ENDED_MIN, WRITE_ENDED_PER_LIVE, WRITE_RECORDS_TARGET};
        let live = self.unwritten.to_encode(&self.jobs);
        live >= WRITE_RECORDS_TARGET || self.unwritten.ended() >= WRITE_ENDED_MIN + live * WRITE_ENDED_PER_LIVE
    }

    fn lead(&mut self, now_ms: u64) {
        self.leading = Some(Leading::new(&mut self.jobs, now_ms, self.policy.expiry));
    }

    fn follow(&mut self) {
        self.leading = None;
        self.unwritten.release_bodies();
    }

    fn stamp(&mut self, wall_ms: u64) -> u64 {
        match &mut self.leading {
            Some(leading) => leading.clock.stamp(&self.jobs, wall_ms),
            // The level's entry needs the real time too: after a restore, that decides how many numbers are skipped.
            None => self.jobs.now_ms().max(wall_ms),
        }
    }

    fn accepted(&mut self, command: &[u8]) {
        self.leading.iter_mut().for_each(|leading| leading.clock.witness(command));
    }

    fn priority(command: &[u8]) -> Priority {
        if is_submission(command) { Priority::Low } else { Priority::High }
    }

    fn requests_in(command: &[u8]) -> u32 {
        submissions_in(command)
    }

    fn is_paced(command: &[u8]) -> bool {
        has_results(command) || is_submission(command) && !is_chunk(command)
    }

    /// A result for an ended job is compared with the archive.
    fn needs_store(reply: &Reply) -> bool {
        let ended = ResultStatus::Refused(Code::AlreadyEnded);
        matches!(reply, Reply::Results(statuses) if statuses.contains(&ended))
    }

    fn tick<T>(core: &mut Core<Self, T>, now_ms: u64, wall_ms: u64) {
        // An idle shard has no next write that would free them.
        if core.has_unwritten() {
            core.machine.changed_ms = now_ms;
        } else if now_ms >= core.machine.changed_ms + HELD_BODIES_IDLE_MS {
            core.machine.unwritten.release_bodies();
        }
        periodic::tick(core, now_ms, wall_ms);
    }
}

impl<T> Core<Jobs, T> {
    /// The ready index, while this replica serves. It is replaced when it has too many stale entries.
    pub fn index(&self) -> Option<&Arc<ReadyIndex>> {
        self.machine.leading.as_ref().map(|leading| leading.ready.index())
    }

    /// Whether this replica serves, and no other one can lead.
    pub fn sure(&self, now_ms: u64) -> bool {
        self.serves() && self.quorum.valid(now_ms)
    }

    /// How often the circuit breaker has paused lease expiry under this leadership.
    pub fn breaks(&self) -> u64 {
        self.machine.leading.as_ref().map_or(0, |leading| leading.leases.breaks)
    }

    /// Stops the clock of all leases while nodes are too busy to receive heartbeats.
    pub fn set_starved(&mut self, is_starved: bool) {
        self.machine.is_starved = is_starved;
    }

    /// Limits the memory for the stored bodies of jobs that are about to be leased, besides those of the last write.
    pub fn set_held_bytes(&mut self, bytes_max: usize) {
        self.machine.held_bytes_max = bytes_max;
    }

    pub fn set_policy(&mut self, policy: Policy) {
        self.machine.policy = policy;
    }

    /// Estimated memory used by jobs and their leases.
    pub fn memory_bytes(&self) -> usize {
        let Jobs { jobs, leading, .. } = &self.machine;
        jobs.memory_bytes() + leading.as_ref().map_or(0, |leading| leading.memory_bytes(jobs))
    }

    /// A job's body, if it is in memory. Otherwise the store has it.
    pub fn body(&self, seq: u64) -> Option<Bytes> {
        self.machine.unwritten.body(seq)
    }

    /// Whether any task of this shard waits for other tasks.
    pub fn has_pending(&self) -> bool {
        self.machine.leading.as_ref().is_some_and(Leading::has_pending)
    }

    /// The dependencies that this shard's tasks wait for. Empty unless this replica serves.
    pub fn waits(&mut self) -> Arc<Vec<Wait>> {
        let Jobs { jobs, leading, .. } = &mut self.machine;
        leading.as_mut().map_or_else(Arc::default, |leading| leading.waits(jobs))
    }

    /// Records that these dependencies are satisfied; the next tick proposes that. If the proposal is lost, the tasks
    /// are still listed as waiting.
    pub fn met(&mut self, waits: impl IntoIterator<Item = Wait>) {
        if let Some(leading) = &mut self.machine.leading {
            leading.met(waits);
        }
    }

    /// Proposes a lease of jobs taken from the index. `Ok(Some(waiter))`: none of the jobs was still ready, and nothing
    /// was proposed.
    ///
    /// # Errors
    /// The reason for the refusal. The jobs are back in the index.
    pub fn lease(&mut self, popped: &[Popped], to: &LeaseTo<'_>, waiter: T) -> Result<Option<T>, (Rejected, T)> {
        if let Err(rejected) = self.room(Priority::Medium) {
            self.put_back(popped);
            return Err((rejected, waiter));
        }
        let Jobs { jobs: machine, leading, .. } = &mut self.machine;
        let leading = leading.as_mut().expect("only a leader accepts commands");
        let jobs = leading.ready.claim(machine, popped);
        if jobs.is_empty() {
            return Ok(Some(waiter));
        }
        let is_new =
            |seq: &u64| machine.job(*seq).is_some_and(|job| machine.now_ms() < job.changed_ms + PACED_READY_MS_MAX);
        let is_paced = jobs.iter().all(is_new);
        self.propose_lease(jobs, to, is_paced, waiter);
        Ok(None)
    }

    /// Number of the first job of the next submission. `None`: that depends on submissions in progress.
    pub fn next_job(&self) -> Option<u64> {
        // The task takes the number before its first job.
        (self.serves() && !self.has_low()).then(|| self.machine.jobs.next_seq() + 1)
    }

    /// Proposes a lease of the jobs that the previous command submitted. `seqs` begins at the value that
    /// [`Core::next_job`] had before that command. If the submission is refused or a duplicate, no job has these
    /// numbers yet, and nothing is leased.
    pub fn lease_next(&mut self, seqs: Range<u64>, to: &LeaseTo<'_>, waiter: T) {
        self.propose_lease(seqs.collect(), to, true, waiter);
    }

    fn propose_lease(&mut self, jobs: Vec<u64>, to: &LeaseTo<'_>, is_paced: bool, waiter: T) {
        let &LeaseTo { session, worker, ttl_ms, request, queue } = to;
        let lease = Command::Lease { session, worker: worker.into(), ttl_ms, request, queue, jobs };
        self.gather(0, is_paced, Some(waiter), |entry| entry.push_command(&lease));
    }

    /// Returns jobs to the index that were taken from it but not proposed. Whether they are still ready is checked when
    /// they are taken again.
    pub fn put_back(&self, popped: &[Popped]) {
        if let Some(leading) = &self.machine.leading {
            leading.ready.put_back(&self.machine.jobs, popped);
        }
    }

    /// Handles a worker's heartbeat. With `settled`, the session holds only the listed leases from its requests up to
    /// that one. Session 0 stands for whichever session holds the attempt, for workers without their own. `None`: this
    /// replica may not answer; ask another one.
    pub fn heartbeat(
        &mut self,
        session: u64,
        beats: &[(u64, u32, u8)],
        settled: Option<u32>,
        now_ms: u64,
    ) -> Option<HeartbeatReply> {
        if !self.sure(now_ms) {
            return None;
        }
        let Jobs { jobs, leading, .. } = &mut self.machine;
        let leading = leading.as_mut()?;
        let mut reply = HeartbeatReply::default();
        for &(seq, attempt, phase) in beats {
            // A lease counts as lost once its expiry is proposed: acknowledging a heartbeat could not save it.
            let job = jobs.job_volatile(seq).filter(|j| j.state.is_leased() && !j.reserved && j.attempt == attempt);
            let Some(mut job) = job.filter(|j| session == 0 || j.session == session) else {
                reply.lost.push(seq);
                continue;
            };
            job.set_beat_ms(job.beat_ms.max(now_ms));
            if job.kill != 0 {
                reply.kill.push((seq, attempt));
            }
            // If there is no room, the next heartbeat reports the phase again.
            if phase > job.phase && phase <= 2 && leading.phase(seq, attempt, phase) {
                job.set_phase(phase);
            }
        }
        if let Some(request) = settled {
            let kept = beats.len() - reply.lost.len();
            let held = beats.iter().map(|&(seq, attempt, _)| (seq, attempt));
            reply.settled =
                kept >= jobs.leases_of(session) as usize || leading.settlements.note(session, request, held);
        }
        Some(reply)
    }

    /// Records what holds up the jobs of a heartbeat. Those that `waits` does not name go on.
    pub fn waiting(&mut self, session: u64, beats: &[(u64, u32, u8)], waits: Vec<(u64, u32, String)>) {
        let jobs = &mut self.machine.jobs;
        let others =
            beats.iter().filter(|_| jobs.jobs().has_waits()).map(|&(seq, attempt, _)| (seq, attempt, String::new()));
        for (seq, attempt, text) in others.collect::<Vec<_>>().into_iter().chain(waits) {
            if jobs.job(seq).is_some_and(|job| job.attempt == attempt && job.session == session) {
                jobs.set_waits(seq, text);
            }
        }
    }

    /// Records how much of their work the jobs of a heartbeat have done.
    pub fn set_work_done(&mut self, session: u64, reports: Vec<(u64, u32, WorkDone)>) {
        for (seq, attempt, work) in reports {
            self.machine.jobs.set_work_done(session, seq, attempt, work);
        }
    }

    fn propose(&mut self, command: &Command, waiter: Option<T>) {
        self.gather(0, false, waiter, |entry| entry.push_command(command));
    }
}
