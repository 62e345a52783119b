//! The state machine of a shard. `apply` takes one entry, changes the tables, and collects effects.
//!
//! Invariants (checked by [`crate::machine::check`]):
//! - a job ends once, unless somebody runs it again: its record moves to the archive, and back;
//! - a job's `attempt` rises by one with each lease and never falls;
//! - a leased job belongs to one session, and only that session can report a result, for the current attempt;
//! - counts of tasks and classes equal a recount, and classes have exactly the references that jobs and tasks hold;
//! - sequence numbers rise and are never reused; no live job has changed in the future.

mod act;
mod amend;
mod attempts;
mod blobs;
mod bodies;
pub mod check;
mod counters;
mod ended;
mod extend;
mod home;
mod lease;
mod load;
mod near;
mod needs;
mod notices;
mod plan;
mod reclass;
mod refusal;
mod repeats;
mod replay;
mod results;
mod schedules;
mod setbacks;
mod submit;
pub mod tables;
mod time;
mod transitions;
pub mod unwritten;
mod workflow;

use crate::base::error::Error;
use crate::base::hash::{fingerprint, mix};
use crate::machine::tables::{
    ClassTable, Counters, FailedStarts, Holders, Logged, QueueUse, Records, Setbacks, Slots, Submissions, Tallies,
    Tasks, Usage, Volatile,
};
use crate::records::command::{Command, Reply, read_entry};
use crate::records::effect::Effects;
use crate::records::home::{Claim, Home};
use crate::records::job::{Job, Progress, Reason, Report, WorkDone};
use crate::records::notice::Notices;
use crate::records::remake::Remade;
use crate::records::retention::Retention;
use crate::records::schedule::{Schedule, ScheduleKey};
use crate::records::task::Task;
use crate::records::time::Jumps;
use crate::records::workflow::{Reopened, Workflow};
use bytes::Bytes;
use moso_proto::{JobState, ShardId};
use replay::Level;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

pub use load::MetaRecord;
pub use repeats::submission_time_ms;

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
    pub(crate) level: Level,
    pub(crate) rounds: u64,
    pub(crate) jobs: Slots,
    pub(crate) tasks: Tasks,
    pub(crate) classes: ClassTable,
    pub(crate) tallies: Tallies,
    pub(crate) known: Submissions,
    pub(crate) holders: Holders,
    /// Array jobs without a record, of all tasks.
    pub(crate) unmade: u64,
    /// The sum of [`Task::memory_bytes`].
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
    pub(crate) reopened: Records<Reopened>,
    pub(crate) remade: Records<Remade>,
    pub(crate) schedules: Records<Schedule>,
    pub(crate) retention: Records<Retention>,
    pub(crate) home: Records<Home>,
    pub(crate) claims: Records<Claim>,
    /// Indexes of live workflows, notifications and schedules. Loading rebuilds them.
    pub(crate) by_owner: BTreeSet<(Arc<str>, u64)>,
    pub(crate) due_workflows: BTreeSet<u64>,
    pub(crate) due_notices: BTreeSet<u64>,
    pub(crate) schedule_wakes: BTreeSet<(u64, ScheduleKey)>,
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
            level: Level::default(),
            rounds: 0,
            jobs: Slots::default(),
            tasks: Tasks::default(),
            classes: ClassTable::default(),
            tallies: Tallies::default(),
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
            reopened: Records::default(),
            remade: Records::default(),
            schedules: Records::default(),
            retention: Records::default(),
            home: Records::default(),
            claims: Records::default(),
            by_owner: BTreeSet::new(),
            due_workflows: BTreeSet::new(),
            due_notices: BTreeSet::new(),
            schedule_wakes: BTreeSet::new(),
            touched: BTreeSet::new(),
        }
    }

    /// Applies an entry. There is one reply for each command, in order. An error means that the entry is damaged, and
    /// the node must stop.
    pub fn apply(&mut self, entry: Bytes, effects: &mut Effects, replies: &mut Vec<Reply>) -> Result<(), Error> {
        let (time_ms, commands) = read_entry(entry)?;
        self.skip_if_restored(time_ms);
        self.set_time(time_ms, effects);
        let applied = commands.into_iter().try_for_each(|command| {
            replies.push(self.apply_command(Command::decode(command)?, effects));
            self.follow_up(effects);
            Ok::<(), Error>(())
        });
        self.tasks.update_tallies(&mut self.tallies);
        applied?;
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
        self.reopened.take_marks(effects);
        self.remade.take_marks(effects);
        self.schedules.take_marks(effects);
        self.retention.take_marks(effects);
        self.home.take_marks(effects);
        self.claims.take_marks(effects);
        Ok(())
    }

    /// Applies a command at the time of the current entry.
    fn apply_command(&mut self, command: Command, effects: &mut Effects) -> Reply {
        match command {
            Command::Submit(mut submit) => self.submit(&mut submit, effects),
            Command::SubmitUnlessWaiting(mut submit) => self.submit_unless_waiting(&mut submit, effects),
            Command::SubmitAtHome(mut routed) => self.submit_at_home(&routed.route, &mut routed.submit, effects),
            Command::SubmitAll(mut all) => self.submit_all(&mut all, effects),
            Command::Home(command) => self.change_home(*command, effects),
            Command::RetryAll { not_before_ms, tasks } => self.retry_all(not_before_ms, tasks, effects),
            Command::Retention(command) => self.change_retention(*command, effects),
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
            Command::Retry(retry) => self.retry(*retry, effects),
            Command::Extend(extend) => self.extend(*extend, effects),
            Command::Plan { task, step } => self.plan(task, step, effects),
            Command::Level(level) => {
                self.level.raise(level);
                Reply::Done
            }
            Command::SubmitWorkflow(submit) => self.submit_workflow(*submit, effects),
            Command::Update(update) => self.update(*update, effects),
            Command::Blobs(change) => self.change_blobs(*change, effects),
            Command::Schedule(command) => self.change_schedule(*command, effects),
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
        self.level.0
    }
    /// Rises whenever a retry that was prepared before must not be applied any more, above all with each other retry.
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
    /// Records how much of its work an attempt has done, if the session holds it. That is volatile too.
    pub fn set_work_done(&mut self, session: u64, seq: u64, attempt: u32, work: WorkDone) {
        self.jobs.set_work_done(session, seq, attempt, work);
    }
    pub fn job(&self, seq: u64) -> Option<&Job> {
        self.jobs.get(seq)
    }
    pub fn task(&self, seq: u64) -> Option<Cow<'_, Task>> {
        self.tasks.get(seq)
    }

    /// A live task if it limits its running jobs. That is quicker to tell than the rest of it.
    pub fn limited_task(&self, seq: u64) -> Option<Cow<'_, Task>> {
        self.tasks.is_limited(seq).then(|| self.tasks.live(seq))
    }

    /// Live tasks with at least this number.
    pub fn tasks_from(&self, seq: u64) -> impl Iterator<Item = Cow<'_, Task>> {
        self.tasks.range(seq..u64::MAX)
    }

    /// The same, but may leave out plain tasks with a single job. That is much quicker if most tasks are like that.
    pub fn large_tasks_from(&self, seq: u64) -> impl Iterator<Item = &Task> {
        self.tasks.whole_in(seq..u64::MAX)
    }

    pub fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// Live tasks and steps with lower numbers, the newest first.
    pub fn tasks_before(&self, seq: u64) -> impl Iterator<Item = Cow<'_, Task>> {
        self.tasks.before(seq)
    }

    /// The live task with this job.
    pub fn task_of(&self, job: u64) -> Option<Cow<'_, Task>> {
        self.tasks.with_job(job)
    }

    /// Whether this is a job that has not ended.
    pub fn is_live(&self, job: u64) -> bool {
        let waits =
            |task: &Task| task.position(job).is_some_and(|at| task.is_unmade(at) && task.rest_end_of(at).is_none());
        self.job(job).is_some() || self.task_of(job).as_deref().is_some_and(waits)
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
            + self.tasks.memory_bytes()
            + self.classes.memory_bytes()
            + self.tallies.memory_bytes()
            + self.known.memory_bytes()
            + self.claims.len() * 64
            + self.holders.len() * 96
            + (self.logged.len() + self.setbacks.len()) * 192
            + (self.workflows.len() + self.notices.len()) * 512
            + self.schedules.len() * 2_048
    }

    /// A fingerprint of the replicated state that does not depend on its order in memory. Replicas with the same
    /// applied index have the same digest.
    pub fn digest(&self) -> u64 {
        let mut sum = mix(self.next_seq ^ self.now_ms.rotate_left(20) ^ self.dedup_floor_ms);
        sum = sum.wrapping_add(u64::from(self.level.0) << 56 | self.rounds);
        let mut buffer = Vec::with_capacity(256);
        for job in self.jobs.from(0) {
            buffer.clear();
            job.encode(self.worker(job.session), &mut buffer);
            sum = sum.wrapping_add(fingerprint(job.seq, &buffer));
        }
        for task in self.tasks_from(0) {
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
            .chain([
                self.setbacks.digest(),
                self.failed_starts.digest(),
                self.reopened.digest(),
                self.remade.digest(),
                self.schedules.digest(),
                self.retention.digest(),
                self.home.digest(),
                self.claims.digest(),
            ])
            .fold(sum.wrapping_add(self.ended_jobs), u64::wrapping_add)
    }
}
