//! Keeps a leader's [`ReadyIndex`] in step with its state machine. This is the index's only writer.

mod startable;
mod throttle;

pub use startable::Startable;

use crate::dispatch::ready::{Popped, Position, ReadyIndex};
use crate::machine::Machine;
use crate::records::class::ClassId;
use crate::records::effect::Effects;
use crate::records::job::Job;
use crate::records::task::Task;
use moso_proto::JobState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use throttle::Throttle;

/// Maximum jobs of an array in the index. This is enough for two leases of the largest size.
pub const ARRAY_FEED_MAX: u32 = 2_048;
/// More jobs of an array are added when the index has at most this many.
pub const ARRAY_FEED_LOW: u32 = 1_024;
/// The index is rebuilt only if it has at least this many outdated entries.
pub const INDEX_REBUILD_STALE_MIN: u64 = 1_000;
/// The jobs of a task up to this size start one after another. A queue of their own would take more memory than they do.
const TINY_TASK_JOBS: u32 = 4;

/// A group of an array, whose jobs are added to the index in batches. Each has its own, because the workers of one group
/// may be away while those of another ask.
#[derive(Debug, Default)]
struct Feed {
    /// The first position that was not added to the index.
    next: u32,
    /// The number of jobs in the index.
    outstanding: u32,
}

#[derive(Default)]
pub struct ReadyJobs {
    /// Shared with the threads that answer lease requests.
    index: Arc<ReadyIndex>,
    /// By task and group.
    feeds: BTreeMap<(u64, usize), Feed>,
    /// The tasks that limit their running jobs.
    throttles: BTreeMap<u64, Throttle>,
    stale: u64,
    /// Entries have become outdated since the classes were last examined.
    has_new_stale: bool,
    /// Ready jobs were dropped from the index because their task may have expired.
    withheld: bool,
}

impl ReadyJobs {
    pub fn new(machine: &Machine) -> Self {
        let mut ready = ReadyJobs::default();
        ready.rebuild(machine);
        ready
    }

    pub fn index(&self) -> &Arc<ReadyIndex> {
        &self.index
    }

    pub fn startable(&self, machine: &Machine) -> Startable {
        let throttles = self.throttles.iter().filter_map(|(seq, throttle)| Some((throttle, machine.task(*seq)?)));
        Startable::without(throttles.flat_map(|(throttle, task)| throttle.held(machine, &task)))
    }

    fn rebuild(&mut self, machine: &Machine) {
        (self.stale, self.withheld) = (0, false);
        std::mem::take(&mut self.index).close();
        self.feeds.clear();
        for task in machine.tasks_from(0) {
            if task.max_running() == 0 {
                self.add_task(machine, &task, &mut Vec::new());
            } else {
                let throttle = self.throttles.entry(task.seq).or_default();
                throttle.index_replaced();
                add(&self.index, machine, &task, &throttle.offer(machine, &task), None);
            }
        }
        self.feed(machine);
    }

    fn add_task(&mut self, machine: &Machine, task: &Task, classes: &mut Vec<ClassId>) {
        let jobs = ready_records(machine, task).map(|job| Popped::new(job.seq, job.class, job.priority));
        self.add_jobs(machine, task, &jobs.collect::<Vec<_>>(), classes);
        self.start_feeds(task, classes);
    }

    fn add_jobs(&self, machine: &Machine, task: &Task, jobs: &[Popped], classes: &mut Vec<ClassId>) {
        add(&self.index, machine, task, jobs, None);
        classes.extend(jobs.chunk_by(|a, b| a.class == b.class).map(|jobs| jobs[0].class));
    }

    fn start_feeds(&mut self, task: &Task, classes: &mut Vec<ClassId>) {
        if task.array && task.rest_state == JobState::Activated && task.max_running() == 0 {
            self.feeds.extend((0..task.classes().count()).map(|group| ((task.seq, group), Feed::default())));
            classes.extend(task.classes());
        }
    }

    /// Updates the index after an entry was applied. Appends the classes that have got jobs to `classes`.
    pub fn take_effects(&mut self, machine: &Machine, effects: &Effects, classes: &mut Vec<ClassId>) {
        // A later command of the same entry may have leased or ended a job.
        let ready = effects.ready.iter().filter_map(|&(seq, class, priority)| {
            machine
                .job(seq)
                .filter(|job| (job.state, job.class, job.priority) == (JobState::Activated, class, priority))
        });
        let is_returned = |job: &Job| effects.returned.contains(&job.seq);
        for run in ready.collect::<Vec<_>>().chunk_by(|a, b| (a.task, is_returned(a)) == (b.task, is_returned(b))) {
            let Some(task) = machine.task(run[0].task).filter(|task| task.max_running() == 0) else { continue };
            let jobs: Vec<_> = run.iter().map(|job| Popped::new(job.seq, job.class, job.priority)).collect();
            add(&self.index, machine, &task, &jobs, is_returned(run[0]).then(|| task.rank().due_ms(task.created_ms)));
            classes.extend(jobs.chunk_by(|a, b| a.class == b.class).map(|jobs| jobs[0].class));
        }
        for task in effects.ready_arrays.iter().filter_map(|&task| machine.task(task)) {
            self.start_feeds(&task, classes);
        }
        self.update_throttles(machine, effects, classes);
        for task in effects.ranked.iter().filter_map(|&seq| machine.task(seq)) {
            self.requeue(machine, &task, classes);
        }
        classes.dedup();
        self.stale += effects.unready;
        self.has_new_stale |= effects.unready > 0;
        if !effects.ready_arrays.is_empty() {
            self.feed(machine);
        }
        // After a clock was set back, due times in the future would keep their tasks waiting.
        if effects.jump.is_some_and(|jump| self.withheld || jump.to_ms < jump.from_ms) {
            self.rebuild(machine);
        }
    }

    /// Moves a task's jobs to the place of its new rank.
    fn requeue(&mut self, machine: &Machine, task: &Task, classes: &mut Vec<ClassId>) {
        self.index.withdraw(task.seq);
        if task.jobs <= TINY_TASK_JOBS {
            let owner = &machine.classes().get(task.class).key.owner;
            self.index.withdraw_singles(owner, task.first()..task.first() + u64::from(task.jobs));
        }
        if let Some(throttle) = self.throttles.get_mut(&task.seq) {
            throttle.index_replaced();
            let jobs = throttle.offer(machine, task);
            self.add_jobs(machine, task, &jobs, classes);
        } else {
            self.add_task(machine, task, classes);
            self.feed(machine);
        }
    }

    fn update_throttles(&mut self, machine: &Machine, effects: &Effects, classes: &mut Vec<ClassId>) {
        let changed = || effects.tasks.chunk_by(|a, b| a == b).map(|same| same[0]);
        for task in changed().filter_map(|seq| machine.limited_task(seq)) {
            self.throttles.entry(task.seq).or_insert_with(|| {
                self.index.withdraw(task.seq);
                Throttle::default()
            });
        }
        if self.throttles.is_empty() {
            return;
        }
        for job in effects.leased.iter().filter_map(|&seq| machine.job(seq)) {
            self.throttles.entry(job.task).and_modify(|throttle| throttle.leased(job.seq));
        }
        let of_jobs = effects.jobs.iter().filter_map(|&seq| Some(machine.task_of(seq)?.seq));
        let tasks: BTreeSet<u64> = changed().chain(of_jobs).chain(effects.ready_arrays.iter().copied()).collect();
        for seq in tasks {
            let Some((mut throttle, task)) = self.throttles.remove(&seq).zip(machine.task(seq)) else { continue };
            if task.max_running() == 0 {
                self.add_task(machine, &task, classes);
                self.feed(machine);
            } else {
                self.add_jobs(machine, &task, &throttle.offer(machine, &task), classes);
                self.throttles.insert(seq, throttle);
            }
        }
    }

    /// Adds more jobs of an array to the index when few of them are left in it.
    fn feed(&mut self, machine: &Machine) {
        let (index, withheld) = (&self.index, &mut self.withheld);
        self.feeds.retain(|&(seq, group), feed| {
            let is_fed = |task: &Task| task.rest_state == JobState::Activated && task.max_running() == 0;
            let Some(task) = machine.task(seq).filter(|task| is_fed(task)) else { return false };
            if machine.may_have_expired(&task) {
                *withheld = true;
                return false;
            }
            if feed.outstanding > ARRAY_FEED_LOW {
                return true;
            }
            let mut left =
                task.rest_from(feed.next).filter(|(of, _)| *of == group).flat_map(|(_, positions)| positions);
            let room = (ARRAY_FEED_MAX - feed.outstanding) as usize;
            let jobs: Vec<_> = left.by_ref().take(room).map(|position| unmade(&task, position)).collect();
            add(index, machine, &task, &jobs, None);
            feed.outstanding += jobs.len() as u32;
            // The feed ends with the last job. Those that become ready again are added directly.
            left.next().inspect(|&next| feed.next = next).is_some()
        });
    }

    /// Removes outdated entries. Rebuilds the index if they are the majority, or if it lacks jobs that are no longer in
    /// doubt.
    pub fn tidy(&mut self, machine: &Machine) {
        self.index.tidy();
        if self.withheld && !machine.has_leapt_lately() {
            return self.rebuild(machine);
        }
        if std::mem::take(&mut self.has_new_stale) {
            let gone = self.index.discard(|id, key| {
                machine.classes().find(id).is_none_or(|class| *class.key != *key || class.ready() == 0)
            });
            self.stale = self.stale.saturating_sub(gone.len() as u64);
            gone.iter().for_each(|popped| self.count_taken(machine, popped));
            self.feed(machine);
        }
        if self.stale >= INDEX_REBUILD_STALE_MIN && self.stale >= self.index.entries() / 2 {
            self.rebuild(machine);
        }
    }

    fn count_taken(&mut self, machine: &Machine, popped: &Popped) {
        // An action may have created a record for the job in the meantime. Count it as removed from the index anyway,
        // or the feed would run dry.
        if !self.feeds.is_empty()
            && let Some(task) = machine.task_of(popped.seq)
            && let Some(feed) = self.feeds.get_mut(&(task.seq, task.group_at((popped.seq - task.first()) as u32)))
        {
            feed.outstanding = feed.outstanding.saturating_sub(1);
        }
    }

    /// Reserves those of the jobs taken from the index that may still start, and returns their numbers.
    pub fn claim(&mut self, machine: &mut Machine, popped: &[Popped]) -> Vec<u64> {
        let claimed = popped.iter().filter(|job| self.claim_one(machine, job)).map(|job| job.seq).collect();
        self.feed(machine);
        claimed
    }

    fn claim_one(&mut self, machine: &mut Machine, popped: &Popped) -> bool {
        self.count_taken(machine, popped);
        let task = || machine.task_of(popped.seq);
        if machine.has_leapt_lately() && task().is_some_and(|task| machine.may_have_expired(&task)) {
            self.withheld = true;
            return false;
        }
        if !is_ready(machine, popped) {
            self.stale = self.stale.saturating_sub(1);
            return false;
        }
        if !self.throttles.is_empty()
            && let Some(task) = task()
            && self.throttles.get_mut(&task.seq).is_some_and(|throttle| !throttle.claim(&task, popped.seq))
        {
            return false;
        }
        if let Some(mut job) = machine.job_volatile(popped.seq) {
            job.set_reserved(true);
        }
        true
    }

    /// Returns jobs that were taken from the index, but not claimed, to their places.
    pub fn put_back(&self, machine: &Machine, popped: &[Popped]) {
        for job in popped {
            if let Some(task) = machine.task_of(job.seq) {
                add(&self.index, machine, &task, &[*job], Some(job.due_ms));
            }
        }
    }
}

impl Drop for ReadyJobs {
    fn drop(&mut self) {
        self.index.close();
    }
}

/// Adds jobs of one task to the index. Jobs that are returned come with their former due time.
fn add(index: &ReadyIndex, machine: &Machine, task: &Task, jobs: &[Popped], returned_ms: Option<u64>) {
    let (submitted_ms, rank) = (task.created_ms.min(machine.now_ms()), task.rank());
    for run in jobs.chunk_by(|a, b| (a.class, a.priority) == (b.class, b.priority)) {
        let Popped { seq, class: id, priority, .. } = run[0];
        let Some(class) = machine.classes().find(id) else { continue };
        let is_started = task.ended() + task.running() > 0 || machine.job(seq).is_some_and(|job| job.attempt > 0);
        let position = Position {
            task: (task.jobs > TINY_TASK_JOBS).then_some(task.seq),
            submitted_ms,
            due_ms: returned_ms.unwrap_or(rank.due_ms(if is_started { machine.now_ms() } else { submitted_ms })),
            rank,
            is_returned: returned_ms.is_some(),
        };
        index.add(id, &class.key, priority, position, run.iter().map(|job| job.seq));
    }
}

/// The ready jobs of a task that have a record and are not claimed.
pub(super) fn ready_records<'a>(machine: &'a Machine, task: &'a Task) -> impl Iterator<Item = &'a Job> {
    // Stop after the last ready job, because scanning the rest of a large task would delay the shard.
    let unmade = if task.rest_state == JobState::Activated { task.rest_len() } else { 0 };
    let count = task.counts[JobState::Activated as usize] - unmade;
    let jobs = machine.jobs().from(task.first()).take_while(|job| job.task == task.seq);
    jobs.filter(|job| job.state == JobState::Activated).take(count as usize).filter(|job| !job.reserved)
}

/// An array job that has no record.
pub(super) fn unmade(task: &Task, position: u32) -> Popped {
    Popped::new(task.first() + u64::from(position), task.class_at(position), task.priority)
}

/// Whether a job is ready as the index lists it. If its class or priority has changed, the index has another entry.
fn is_ready(machine: &Machine, listed: &Popped) -> bool {
    if let Some(job) = machine.job(listed.seq) {
        return !job.reserved
            && (job.state, job.class, job.priority) == (JobState::Activated, listed.class, listed.priority);
    }
    machine.task_of(listed.seq).is_some_and(|task| {
        (task.rest_state, task.priority) == (JobState::Activated, listed.priority)
            && task.position(listed.seq).is_some_and(|at| task.is_unmade(at) && task.class_at(at) == listed.class)
    })
}
