//! The state machine of a shard. `apply` takes one entry, changes the tables, and collects effects.
//!
//! Invariants (checked by [`crate::check`]):
//! - a job ends once, unless somebody runs it again: its record moves to the archive, and back;
//! - a job's `attempt` rises by one with each lease and never falls;
//! - a leased job belongs to one session, and only that session can report a result, for the current attempt;
//! - counts of tasks and classes equal a recount, and classes have exactly the references that jobs and tasks hold;
//! - sequence numbers rise and are never reused; no live job has changed in the future.

mod act;
mod amend;
mod attempts;
mod blobs;
mod counters;
mod extend;
mod lease;
mod load;
mod near;
mod needs;
mod notices;
mod plan;
mod reclass;
mod refusal;
mod rerun;
mod results;
mod setbacks;
mod submit;
mod time;
mod workflow;

use crate::class::ClassId;
use crate::command::{Command, Reply, read_entry};
use crate::effect::{Change, Effects, Signal};
use crate::error::Error;
use crate::job::{EndedJob, Job, Progress, Reason, Report, StepOf};
use crate::notice::Notices;
use crate::plan::{Sample, Stage};
use crate::rows::{self, Row};
use crate::tables::{
    ClassTable, Counters, FailedStarts, Holders, Logged, QueueUse, Records, Setbacks, Slots, Submissions, Tasks, Usage,
    Volatile,
};
use crate::task::{EndedTask, Task};
use crate::time::Jumps;
use crate::workflow::Workflow;
use bytes::Bytes;
use moso_proto::{JobState, ShardId};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) use counters::skipped_at;
pub(crate) use load::Loading;
pub use load::MetaRecord;
pub use submit::{CHECK_CLOCKS, submission_time_ms};

/// A job that ends: how, and why.
type End = (u64, JobState, Reason, Report);

/// The state of one shard.
pub struct Machine {
    pub(crate) shard: ShardId,
    pub(crate) now_ms: u64,
    pub(crate) next_seq: u64,
    pub(crate) ended_jobs: u64,
    pub(crate) dedup_floor_ms: u64,
    /// Feature level recorded in the log: all replicas change their behaviour with the same entry.
    pub(crate) level: u32,
    pub(crate) rounds: u64,
    pub(crate) jobs: Slots,
    pub(crate) tasks: Tasks,
    pub(crate) classes: ClassTable,
    pub(crate) known: Submissions,
    pub(crate) holders: Holders,
    /// Array jobs without a record, of all tasks.
    pub(crate) unmade: u64,
    /// Estimated memory of all tasks, bytes.
    pub(crate) task_bytes: usize,
    pub(crate) workflows: Records<Workflow>,
    pub(crate) notices: Records<Notices>,
    pub(crate) usage: Records<Usage>,
    pub(crate) counters: Records<Counters>,
    pub(crate) queue_use: Records<QueueUse>,
    pub(crate) jumps: Records<Jumps>,
    pub(crate) logged: Records<Logged>,
    pub(crate) setbacks: Records<Setbacks>,
    pub(crate) failed_starts: Records<FailedStarts>,
    /// Indexes of live workflows and notifications. Loading rebuilds them.
    pub(crate) by_owner: BTreeSet<(Arc<str>, u64)>,
    pub(crate) due_workflows: BTreeSet<u64>,
    pub(crate) due_notices: BTreeSet<u64>,
    /// Tasks that the current command has changed. Empty between commands.
    pub(crate) touched: BTreeSet<u64>,
}

impl Machine {
    pub fn new(shard: ShardId) -> Self {
        Machine {
            shard,
            now_ms: 0,
            next_seq: 1,
            ended_jobs: 0,
            dedup_floor_ms: 0,
            level: 0,
            rounds: 0,
            jobs: Slots::default(),
            tasks: Tasks::default(),
            classes: ClassTable::default(),
            known: Submissions::default(),
            holders: Holders::default(),
            unmade: 0,
            task_bytes: 0,
            workflows: Records::default(),
            notices: Records::default(),
            usage: Records::default(),
            counters: Records::default(),
            queue_use: Records::default(),
            jumps: Records::default(),
            logged: Records::default(),
            setbacks: Records::default(),
            failed_starts: Records::default(),
            by_owner: BTreeSet::new(),
            due_workflows: BTreeSet::new(),
            due_notices: BTreeSet::new(),
            touched: BTreeSet::new(),
        }
    }

    /// Applies an entry. There is one reply for each command, in order. An error means that the entry is damaged, and
    /// the node must stop.
    pub fn apply(&mut self, entry: Bytes, effects: &mut Effects, replies: &mut Vec<Reply>) -> Result<(), Error> {
        let (time_ms, commands) = read_entry(entry)?;
        self.skip_if_restored(time_ms);
        self.set_time(time_ms, effects);
        for command in commands {
            let command = Command::decode(command)?;
            replies.push(self.apply_command(command, effects));
            self.follow_up(effects);
        }
        self.jobs.take_marks(effects);
        self.tasks.take_marks(effects);
        self.classes.take_marks(effects);
        self.known.take_marks(effects);
        self.workflows.take_marks(effects);
        self.notices.take_marks(effects);
        self.usage.take_marks(effects);
        self.counters.take_marks(effects);
        self.queue_use.take_marks(effects);
        self.jumps.take_marks(effects);
        self.logged.take_marks(effects);
        self.setbacks.take_marks(effects);
        self.failed_starts.take_marks(effects);
        Ok(())
    }

    /// Applies a command at the time of the current entry.
    fn apply_command(&mut self, command: Command, effects: &mut Effects) -> Reply {
        match command {
            Command::Submit(submit) => self.submit(*submit, effects),
            Command::Lease { session, worker, ttl_ms, request, queue, jobs } => {
                self.lease((session, &worker), ttl_ms, request, queue, &jobs, effects)
            }
            Command::Results { session, results } => self.results(session, results, effects),
            Command::Expire { jobs } => self.expire(&jobs, effects),
            Command::Unheld { session, jobs } => self.unheld(session, &jobs, effects),
            Command::Phase { jobs } => self.phase(&jobs, effects),
            Command::Progress(all) => self.log_progress(all),
            Command::Wake { jobs } => self.wake(&jobs, effects),
            Command::TimeOut { jobs, fail, code } => self.time_out(&jobs, fail, code, effects),
            Command::Act { action, targets, actor } => self.act(&action, &targets, &actor, effects),
            Command::Prune { below_ms } => self.prune(below_ms),
            Command::Rerun(rerun) => self.rerun(*rerun, effects),
            Command::Extend(extend) => self.extend(*extend, effects),
            Command::Plan { task, step } => self.plan(task, step, effects),
            Command::Level(level) => {
                self.level = self.level.max(level);
                Reply::Done
            }
            Command::SubmitWorkflow(submit) => self.submit_workflow(*submit, effects),
            Command::Update(update) => self.update(*update, effects),
            Command::Blobs(change) => self.change_blobs(*change, effects),
        }
    }

    /// Time of the newest entry, Unix ms.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }
    pub fn shard(&self) -> ShardId {
        self.shard
    }
    pub fn next_seq(&self) -> u64 {
        self.next_seq
    }
    /// Jobs that have ended since the shard was created.
    pub fn ended_jobs(&self) -> u64 {
        self.ended_jobs
    }
    /// The feature level that commands have here.
    pub fn level(&self) -> u32 {
        self.level
    }
    /// How often ended jobs have run again.
    pub fn rounds(&self) -> u64 {
        self.rounds
    }
    /// Live jobs that have a record.
    pub fn jobs(&self) -> &Slots {
        &self.jobs
    }
    /// A live job, for changing the leader's volatile fields.
    pub fn job_volatile(&mut self, seq: u64) -> Option<Volatile<'_>> {
        self.jobs.volatile(seq)
    }
    /// Calls `f` for every live job that has a record, in no particular order.
    pub fn for_each_volatile(&mut self, f: impl FnMut(Volatile<'_>)) {
        self.jobs.for_each_volatile(f);
    }
    /// Records what a job's current attempt has used so far. That is volatile too.
    pub fn set_progress(&mut self, progress: Progress) {
        self.jobs.set_progress(progress);
    }
    /// Records what holds up a job's current attempt. Empty: nothing. That is volatile too.
    pub fn set_waits(&mut self, seq: u64, text: String) {
        self.jobs.set_waits(seq, text);
    }
    pub fn job(&self, seq: u64) -> Option<&Job> {
        self.jobs.get(seq)
    }
    pub fn task(&self, seq: u64) -> Option<&Task> {
        self.tasks.get(&seq).map(|t| &**t)
    }
    /// Live tasks with at least this number.
    pub fn tasks_from(&self, seq: u64) -> impl Iterator<Item = &Task> {
        self.tasks.range(seq..).map(|(_, t)| &**t)
    }
    /// Live tasks, the newest first.
    pub fn newest_tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks.values().rev().map(|t| &**t)
    }
    /// The live task with this job.
    pub fn task_of(&self, job: u64) -> Option<&Task> {
        let (_, task) = self.tasks.range(..job).next_back()?;
        task.position(job).map(|_| &**task)
    }
    /// Whether this is a job that has not ended.
    pub fn is_live(&self, job: u64) -> bool {
        let waits =
            |task: &Task| task.position(job).is_some_and(|at| task.is_unmade(at) && task.rest_end_of(at).is_none());
        self.job(job).is_some() || self.task_of(job).is_some_and(waits)
    }
    pub fn classes(&self) -> &ClassTable {
        &self.classes
    }
    /// Name of a session's worker, as long as it holds leases here.
    pub fn worker(&self, session: u64) -> &str {
        self.holders.get(&session).map_or("", |h| &h.name)
    }
    /// Number of leases that a session holds here.
    pub fn leases_of(&self, session: u64) -> u32 {
        self.holders.get(&session).map_or(0, |h| h.leases)
    }
    /// Number of sessions with leases here.
    pub fn sessions(&self) -> usize {
        self.holders.len()
    }
    /// Number of live jobs, including array jobs without a record.
    pub fn live(&self) -> u64 {
        self.jobs.len() as u64 + self.unmade
    }
    /// Submissions with older ids are not recognised, Unix ms.
    pub fn dedup_floor_ms(&self) -> u64 {
        self.dedup_floor_ms
    }

    /// Estimated memory of jobs, tasks, classes and submissions, bytes.
    pub fn memory_bytes(&self) -> usize {
        self.jobs.memory_bytes()
            + self.task_bytes
            + self.tasks.len() * 40
            + self.classes.memory_bytes()
            + self.known.len() * 64
            + self.holders.len() * 96
            + (self.logged.len() + self.setbacks.len()) * 192
            + (self.workflows.len() + self.notices.len()) * 512
    }

    /// A fingerprint of the replicated state that does not depend on its order in memory. Replicas with the same
    /// applied index have the same digest.
    pub fn digest(&self) -> u64 {
        let mut sum = crate::task::mix(self.next_seq ^ self.now_ms.rotate_left(20) ^ self.dedup_floor_ms);
        sum = sum.wrapping_add(u64::from(self.level) << 56 | self.rounds);
        let mut buffer = Vec::with_capacity(256);
        for job in self.jobs.from(0) {
            buffer.clear();
            job.encode(self.worker(job.session), &mut buffer);
            sum = sum.wrapping_add(fingerprint(job.seq, &buffer));
        }
        for task in self.tasks.values() {
            buffer.clear();
            task.encode(&mut buffer);
            for count in task.counts {
                buffer.extend_from_slice(&count.to_le_bytes());
            }
            if let Some(deps) = task.deps() {
                deps.encode(&mut buffer);
            }
            sum = sum.wrapping_add(fingerprint(task.seq, &buffer));
        }
        for (id, class) in self.classes.iter() {
            buffer.clear();
            class.key.encode(&mut buffer);
            sum = sum.wrapping_add(fingerprint(u64::from(id.0), &buffer));
        }
        for (submission, known) in self.known.iter() {
            sum = sum.wrapping_add(fingerprint(known.task ^ known.content ^ u64::from(known.jobs) << 40, &submission));
        }
        let tables = [self.workflows.digest(), self.notices.digest(), self.usage.digest(), self.counters.digest()];
        tables
            .into_iter()
            .chain([self.queue_use.digest(), self.jumps.digest(), self.logged.digest()])
            .chain([self.setbacks.digest(), self.failed_starts.digest()])
            .fold(sum.wrapping_add(self.ended_jobs), u64::wrapping_add)
    }

    // Transitions that several commands share.

    /// Changes a live job's state to another one that is not final.
    fn set_state(&mut self, seq: u64, state: JobState, reason: Reason, effects: &mut Effects) {
        debug_assert!(!state.is_final());
        let now = self.now_ms;
        let job = self.jobs.edit(seq).expect("the caller holds a live job");
        let (old, class, task) = (job.enter(state, reason, now), job.class, job.task);
        self.recount(class, task, old, state);
        if old == JobState::Activated && !state.is_leased() {
            effects.unready += 1;
        }
    }

    /// Counts a job in another state.
    #[inline]
    fn recount(&mut self, class: ClassId, task: u64, from: JobState, to: JobState) {
        let counts = self.classes.counts_mut(class);
        counts[from as usize] -= 1;
        counts[to as usize] += 1;
        self.tasks.recount(task, from, to);
    }

    /// Makes a job ready, now or at `ready_ms`.
    fn make_ready(&mut self, seq: u64, ready_ms: u64, reason: Reason, effects: &mut Effects) {
        let now = self.now_ms;
        if ready_ms > now {
            self.set_state(seq, JobState::Defined, reason, effects);
            self.jobs.edit(seq).expect("just set").ready_ms = ready_ms;
            effects.timers.push((ready_ms, seq));
        } else {
            self.set_state(seq, JobState::Activated, Reason::None, effects);
            let job = self.jobs.edit(seq).expect("just set");
            job.ready_ms = now;
            effects.ready.push((seq, job.class, job.priority));
        }
    }

    /// Ends a job, and handles the consequences for its task.
    fn end_job(&mut self, seq: u64, state: JobState, reason: Reason, report: Report, effects: &mut Effects) {
        debug_assert!(state.is_final());
        let Some(task) = self.end_one(seq, state, reason, report, effects) else { return };
        let mut pending = Vec::new();
        self.after_end(task, seq, state, &mut pending, effects);
        while let Some((seq, state, reason, report)) = pending.pop() {
            let Some(task) = self.end_one(seq, state, reason, report, effects) else { continue };
            self.after_end(task, seq, state, &mut pending, effects);
        }
    }

    /// Removes a job and writes its archive record. Returns its task.
    fn end_one(
        &mut self,
        seq: u64,
        state: JobState,
        reason: Reason,
        report: Report,
        effects: &mut Effects,
    ) -> Option<u64> {
        let mut job = self.jobs.remove(seq)?;
        self.setbacks.remove(&seq);
        self.failed_starts.remove(&job.task);
        if let Some(jumps) = self.jumps.get(&()) {
            for time_ms in [&mut job.ready_ms, &mut job.leased_ms, &mut job.started_ms] {
                *time_ms = jumps.caught_up_ms(*time_ms);
            }
        }
        let worker = self.holders.name(job.session);
        let was_leased = job.state.is_leased();
        if was_leased {
            self.holders.release(job.session);
        } else if job.state == JobState::Activated {
            effects.unready += 1;
        }
        self.classes.counts_mut(job.class)[job.state as usize] -= 1;
        let key = self.classes.get(job.class).key.clone();
        effects.count_outcome(&key, state, 1);
        self.classes.release(job.class);
        let task = self.tasks.edit(job.task).expect("a live job has a live task");
        task.counts[job.state as usize] -= 1;
        task.counts[state as usize] += 1;
        let created_ms = task.created_ms;
        // A scout that somebody released may end before the others begin.
        if let Some(plan) = task.plan.as_mut().filter(|plan| matches!(plan.stage, Stage::After | Stage::Scouts)) {
            effects.scouted.push(task.seq);
            if state == JobState::Finished && job.seq - task.seq <= u64::from(plan.scouts) {
                let (sample, usual) = (Sample::of(&job, &report, self.now_ms), &self.classes.get(task.class).key);
                let is_scaled = self.level >= moso_proto::level::PLACEMENT;
                let sample = if is_scaled { sample.scaled(plan, usual, &key) } else { sample };
                plan.samples.push(sample);
            }
        }
        match state {
            _ if task.array => {}
            JobState::Finished => effects.bodies_dropped.push(seq),
            _ => effects.bodies_kept.push((seq, self.now_ms)),
        }
        let (task, role, finished) = (task.seq, task.role, task.finished());
        let step = role.map(|role| StepOf { workflow: self.number_of(&self.tasks[&task]), role });
        job.state = state;
        job.reason = reason;
        job.changed_ms = self.now_ms;
        let mut ended = EndedJob { job, key, created_ms, ended_ms: self.now_ms, worker, report, step };
        self.keep_last(&mut ended, was_leased, effects);
        let record = effects.record_of(&ended);
        if step.is_some() {
            effects.rows.push(Row::Put(rows::ended_job(seq), record.clone()));
            let number =
                (state == JobState::Finished).then(|| [self.now_ms, seq].map(u64::to_be_bytes).concat().into());
            effects.rows.extend(number.map(|number| Row::Put(rows::finished(task, finished - 1), number)));
        }
        effects.ended_jobs.push((seq, self.now_ms, record));
        self.ended_jobs += 1;
        Some(task)
    }

    /// Consequences of a job's end for the rest of its task.
    fn after_end(&mut self, task_seq: u64, seq: u64, state: JobState, pending: &mut Vec<End>, effects: &mut Effects) {
        let task = self.tasks.get(&task_seq).expect("a task lives as long as its jobs");
        if state != JobState::Failed && task.plan.is_none() && task.deps().is_none() {
            return if task.is_live() { self.touch(task_seq) } else { self.settle_task(task_seq, effects) };
        }
        self.tell_children(task_seq, seq, state, pending, effects);
        let task = self.tasks.get(&task_seq).expect("a task lives as long as its jobs");
        // Only once, when the limit is exceeded. Jobs that are still running then are not retried if they fail.
        if state == JobState::Failed
            && task.too_many_failed()
            && task.counts[JobState::Failed as usize] == task.max_failed + 1
        {
            let rest = self.unleased(task_seq);
            pending.extend(rest.into_iter().map(|s| (s, JobState::Closed, Reason::TooManyFailures, Report::default())));
            self.end_rest(task_seq, JobState::Closed, 0, effects);
        }
        self.weigh(task_seq, pending, effects);
        self.settle_task(task_seq, effects);
    }

    /// Releases or ends the jobs that depend on one that has ended.
    fn tell_children(
        &mut self,
        task_seq: u64,
        seq: u64,
        state: JobState,
        pending: &mut Vec<End>,
        effects: &mut Effects,
    ) {
        let task = self.tasks.get(&task_seq).expect("a task lives as long as its jobs");
        let Some(deps) = task.deps() else { return };
        let position = task.position(seq).expect("the job is the task's");
        let first = task.first();
        let run = state == JobState::Finished || task.run_dependents;
        let children: Vec<u64> = deps.children(position).map(|c| first + u64::from(c)).collect();
        for child in children {
            if run {
                self.parent_met(child, effects);
            } else if self.jobs.get(child).is_some() {
                pending.push((child, JobState::Closed, Reason::ParentFailed, Report::default()));
            }
        }
    }

    /// Jobs of a task that have a record and no lease.
    fn unleased(&self, task_seq: u64) -> Vec<u64> {
        let Some(task) = self.tasks.get(&task_seq) else { return Vec::new() };
        let end = task.first() + u64::from(task.jobs);
        let jobs = self.jobs.from(task.first()).take_while(|j| j.seq < end);
        jobs.filter(|j| !j.state.is_leased()).map(|j| j.seq).collect()
    }

    /// A job on which `child` depends has finished.
    fn parent_met(&mut self, child: u64, effects: &mut Effects) {
        let Some(job) = self.jobs.edit(child) else { return };
        job.unmet = job.unmet.saturating_sub(1);
        if job.unmet == 0 && job.state == JobState::Waiting {
            self.advance(child, Reason::NotBefore, effects);
        }
    }

    /// Ends all array jobs without a record. Returns their number.
    fn end_rest(&mut self, task_seq: u64, state: JobState, code: u8, effects: &mut Effects) -> u32 {
        let now = self.now_ms;
        let Some(task) = self.tasks.edit_if(task_seq, |task| !task.rest.is_empty()) else { return 0 };
        let count = task.rest_len();
        task.counts[task.rest_state as usize] -= count;
        task.counts[state as usize] += count;
        for (class, jobs) in task.rest_by_class() {
            self.classes.counts_mut(class)[task.rest_state as usize] -= jobs;
        }
        let key = &self.classes.get(task.class).key;
        effects.count_outcome(key, state, count);
        if task.rest_state == JobState::Activated {
            effects.unready += u64::from(count);
        }
        task.rest_end = Some(crate::task::RestEnd { state, code, time_ms: now });
        task.rest = Vec::new();
        self.unmade -= u64::from(count);
        self.ended_jobs += u64::from(count);
        count
    }

    /// Moves a task to the archive if all its jobs have ended. A step waits for its workflow.
    fn settle_task(&mut self, seq: u64, effects: &mut Effects) {
        self.touch(seq);
        if self.tasks.get(&seq).is_none_or(|t| t.is_live() || t.role.is_some()) {
            return;
        }
        let mut task = self.tasks.remove(seq).expect("just looked at");
        self.task_bytes -= task.memory_bytes();
        task.ended_ms = self.now_ms;
        let key = self.classes.get(task.class).key.clone();
        task.classes().for_each(|class| self.classes.release(class));
        // This is an array's body, or the dependencies, which are also in the archive.
        if task.array && (task.counts[JobState::Finished as usize] < task.jobs || task.spare() > 0) {
            effects.bodies_kept.push((seq, self.now_ms));
        } else if task.array || task.deps().is_some() {
            effects.bodies_dropped.push(seq);
        }
        self.note_use(key.queue);
        self.note_end(seq, task.state(), effects);
        let record = effects.record_of_task(&EndedTask { task, key, workflow: None });
        effects.ended_tasks.push((seq, self.now_ms, record));
    }

    /// Keeps an attempt that did not end the job, and writes it to the status log. `is_counted`: it has used up one of
    /// the job's attempts.
    fn log_attempt(&mut self, job: &Job, reason: Reason, is_counted: bool, report: &Report, effects: &mut Effects) {
        let text = report.errors.first().map_or("", |(_, _, text)| text);
        self.log_end(job, self.worker(job.session), (self.now_ms, JobState::Failed, reason), text, effects);
        self.keep_attempt(job, (reason, is_counted), report, effects);
    }

    /// Writes the last attempt of a job to the status log: its times, and how it ended.
    fn log_end(
        &self,
        job: &Job,
        worker: &str,
        (ended_ms, state, reason): (u64, JobState, Reason),
        text: &str,
        effects: &mut Effects,
    ) {
        let mut row = |time_ms, state, who: &str, reason, text: &str| {
            if time_ms > 0 {
                effects.changes.push(Change {
                    seq: job.seq,
                    time_ms,
                    state,
                    attempt: job.attempt,
                    who: who.into(),
                    reason,
                    text: text.into(),
                });
            }
        };
        if job.attempt > 0 {
            row(job.ready_ms, JobState::Activated, "moso", Reason::None, "");
            row(job.leased_ms, JobState::Sent, worker, Reason::None, "");
            row(job.started_ms, JobState::Running, worker, Reason::None, "");
        }
        row(ended_ms, state, worker, reason, text);
    }

    fn signal(&self, seq: u64, gone: bool, effects: &mut Effects) {
        if let Some(job) = self.jobs.get(seq).filter(|j| j.state.is_leased()) {
            effects.signals.push(Signal { seq, attempt: job.attempt, session: job.session, gone });
        }
    }
}

/// A hash that is the same on every machine.
pub(crate) fn fingerprint(seed: u64, bytes: &[u8]) -> u64 {
    let mut sum = crate::task::mix(seed ^ bytes.len() as u64);
    for chunk in bytes.chunks(8) {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        sum = crate::task::mix(sum ^ u64::from_le_bytes(word));
    }
    sum
}
