//! Processes submissions: checks them, and creates tasks.

use super::Machine;
use super::repeats::CHECK_CLOCKS;
use crate::base::error::Refusal;
use crate::base::limits::{ARRAY_JOBS_MAX, LIVE_JOBS_MAX, SEQ_MAX, SUBMISSION_EDGES_MAX, SUBMISSION_JOBS_MAX};
use crate::machine::tables::Known;
use crate::records::class::{ClassId, ClassKey};
use crate::records::command::{Addressed, Reply, Submit};
use crate::records::dependencies::Dependencies;
use crate::records::effect::Effects;
use crate::records::job::{Job, Reason};
use crate::records::task::Task;
use crate::records::task::rest::room;
use moso_proto::{Code, JobState};

impl Machine {
    pub(super) fn submit_all(&mut self, all: &mut [Addressed], effects: &mut Effects) -> Reply {
        let each = all.iter_mut().map(|Addressed { route, submit }| {
            let reply = match route {
                Some(route) => self.submit_at_home(route, submit, effects),
                None => self.submit(submit, effects),
            };
            self.follow_up(effects);
            reply
        });
        Reply::Each(each.collect())
    }

    pub(super) fn submit(&mut self, submit: &mut Submit, effects: &mut Effects) -> Reply {
        self.note_body_type(submit);
        if let Some(reply) = self.repeated(&submit.submission, submit.content) {
            return reply;
        }
        if let Some(live) = submit.unique_key().and_then(|key| self.tasks.with_key(key)) {
            // The ID is not remembered, so a flood of duplicates cannot crowd out the IDs of real submissions.
            return Reply::Duplicate { task: live.seq, jobs: live.jobs };
        }
        match self.check_submission(submit) {
            Ok(deps) => self.accept(submit, deps, effects),
            Err(refusal) => Reply::Refused(refusal),
        }
    }

    pub(super) fn submit_unless_waiting(&mut self, submit: &mut Submit, effects: &mut Effects) -> Reply {
        self.note_body_type(submit);
        let holder = submit.unique_key().and_then(|key| self.tasks.with_key(key)).filter(|task| self.has_started(task));
        if let Some(seq) = holder.map(|task| task.seq)
            && self.known.get(&submit.submission).is_none()
        {
            if let Err(refusal) = self.check_submission(submit) {
                return Reply::Refused(refusal);
            }
            self.free_key(seq);
        }
        self.submit(submit, effects)
    }

    pub(super) fn has_started(&self, task: &Task) -> bool {
        task.ended() > 0 || self.jobs_of(task.seq).any(|job| job.attempt > 0)
    }

    /// Takes the unique key from a task, if it is live and has one.
    pub(super) fn free_key(&mut self, seq: u64) {
        let Some(task) = self.task(seq).filter(|task| task.unique_key().is_some()) else { return };
        self.task_bytes -= task.memory_bytes();
        self.tasks.free_key(seq);
        self.task_bytes += self.tasks.live(seq).memory_bytes();
    }

    /// Makes the body type a part of the classes, so that only workers that understand it get the jobs.
    pub fn note_body_type(&self, submit: &mut Submit) {
        if !self.level.classes_have_body_type() {
            return;
        }
        submit.class.body_type =
            if submit.body_type.is_empty() { ClassKey::UNTYPED.into() } else { submit.body_type.clone() };
        for class in submit.jobs.iter_mut().filter_map(|job| job.class.as_mut()) {
            class.body_type = submit.class.body_type.clone();
        }
    }

    /// Checks what depends on the machine's state, and what its invariants require. The API has checked names and
    /// bodies before.
    pub(super) fn check_submission(&self, submit: &Submit) -> Result<Dependencies, Refusal> {
        self.check_new_id(&submit.submission)?;
        if submit.expires_at_ms > 0 && submit.expires_at_ms <= self.now_ms {
            return Err(Refusal::new(
                Code::WrongTime,
                format!(
                    "expires_at_ms {} is not in the future (the time is now {} ms): specify a later time, or \
                     {CHECK_CLOCKS}",
                    submit.expires_at_ms, self.now_ms
                ),
            ));
        }
        let count = if submit.array > 0 { submit.array as usize } else { submit.jobs.len() };
        if count == 0 || (submit.array > 0 && !submit.jobs.is_empty()) {
            return Err(Refusal::new(
                Code::Invalid,
                "a submission must contain either a list of jobs or a non-empty job array, but not both",
            ));
        }
        if submit.array > ARRAY_JOBS_MAX || submit.jobs.len() > SUBMISSION_JOBS_MAX {
            return Err(Refusal::new(
                Code::TooLarge,
                format!(
                    "a submission can contain at most {SUBMISSION_JOBS_MAX} jobs, or an array of {ARRAY_JOBS_MAX} jobs"
                ),
            ));
        }
        if self.next_seq + count as u64 + 1 > SEQ_MAX {
            return Err(Refusal::new(Code::Busy, "this shard has run out of job IDs"));
        }
        if self.live() + count as u64 > LIVE_JOBS_MAX {
            return Err(Refusal::new(
                Code::Busy,
                format!("this shard has reached its maximum of {LIVE_JOBS_MAX} live jobs: try again later"),
            ));
        }
        let keys = submit.jobs.iter().filter_map(|job| job.class.as_deref()).chain([&submit.class]);
        if !self.classes.has_room_for(keys) {
            return Err(Refusal::new(
                Code::Busy,
                "this shard has too many distinct combinations of queue, share, owner and job requirements",
            ));
        }
        dependencies(submit)
    }

    fn accept(&mut self, submit: &Submit, deps: Dependencies, effects: &mut Effects) -> Reply {
        let jobs = submit.count();
        let room = if submit.array > 0 && self.level.reserves_numbers() { room(self.next_seq, jobs) } else { 0 };
        let seq = self.add_submitted(submit, deps, room, effects);
        submit
            .plan
            .iter()
            .flat_map(|plan| &plan.policy.inputs)
            .for_each(|inputs| self.add_inputs(seq, inputs, effects));
        if submit.plan.as_ref().is_some_and(|plan| plan.policy.after.is_empty()) {
            self.open(seq, effects);
        }
        self.remember(submit.submission, Known { task: seq, jobs, content: submit.content });
        Reply::Submitted { task: seq, jobs, repeated: false }
    }

    /// Creates a task or step with its jobs, and returns its number. `room`: see [`Task::room`].
    pub(super) fn add_submitted(
        &mut self,
        submit: &Submit,
        deps: Dependencies,
        room: u8,
        effects: &mut Effects,
    ) -> u64 {
        let (class, jobs, seq) = (self.intern(&submit.class), submit.count(), self.next_seq);
        self.next_seq += u64::from(jobs.max(1 << room)) + 1;
        let mut task = Task::new(seq, submit, class, deps, room, self.now_ms);
        if task.array {
            task.counts[task.rest_state as usize] = jobs;
            self.classes.counts_mut(class)[task.rest_state as usize] += jobs;
            self.unmade += u64::from(jobs);
            effects.bodies.push((seq, submit.body.clone()));
            if task.rest_state == JobState::Activated {
                effects.ready_arrays.push(seq);
            }
        }
        self.make_jobs(&mut task, submit, effects);
        self.add_task(task, effects);
        seq
    }

    /// Adds a live task, and stores its dependencies.
    pub(super) fn add_task(&mut self, mut task: Task, effects: &mut Effects) {
        if self.jumps().era() > 0 {
            // It may come from the archive, with the times of an earlier era.
            task.created_ms = task.created_ms.min(self.now_ms);
            task.rest_end.iter_mut().for_each(|end| end.time_ms = end.time_ms.min(self.now_ms));
        }
        let times = [task.not_before_ms, task.expires_at_ms];
        effects.timers.extend(times.into_iter().filter(|&time| time > self.now_ms).map(|time| (time, task.seq)));
        effects.timers.extend(self.may_have_expired(&task).then_some((task.expires_at_ms, task.seq)));
        if task.is_pending() {
            effects.pending.push(task.seq);
        }
        self.revive_groups(&mut task);
        self.task_bytes += task.memory_bytes();
        self.tasks.insert(task, effects);
    }

    /// Finds or creates a class, and counts one more reference.
    pub(super) fn intern(&mut self, key: &ClassKey) -> ClassId {
        self.classes.intern(key).expect("the command was checked for room")
    }

    fn make_jobs(&mut self, task: &mut Task, submit: &Submit, effects: &mut Effects) {
        let due = submit.not_before_ms <= self.now_ms;
        let unmet = task.deps().map_or_else(Vec::new, |deps| deps.unmet(submit.jobs.len()));
        for (at, new) in submit.jobs.iter().enumerate() {
            let class = match &new.class {
                Some(own) => self.intern(own),
                None => {
                    self.classes.retain(task.class);
                    task.class
                }
            };
            let unmet = unmet.get(at).copied().unwrap_or(0);
            let seq = task.first() + at as u64;
            let (state, reason) = match (unmet > 0, due) {
                (true, _) => (JobState::Waiting, Reason::Parents),
                (false, _) if submit.plan.is_some() => (JobState::Waiting, Reason::AfterTasks),
                (false, false) => (JobState::Defined, Reason::NotBefore),
                (false, true) => (JobState::Activated, Reason::None),
            };
            let mut job = Job::new(seq, task.seq, class, state, self.now_ms);
            job.reason = reason;
            job.unmet = unmet;
            job.priority = new.priority.unwrap_or(submit.priority);
            job.last_attempt = task.retry.max_attempts;
            job.ready_ms = submit.not_before_ms.max(self.now_ms);
            match state {
                JobState::Defined => {
                    effects.timers.push((submit.not_before_ms, seq));
                }
                JobState::Activated => effects.ready.push((seq, class, job.priority)),
                _ => {}
            }
            self.classes.counts_mut(class)[state as usize] += 1;
            task.counts[state as usize] += 1;
            self.tallies.add(&job);
            self.jobs.insert(job);
            effects.bodies.push((seq, new.body.clone()));
        }
    }
}

/// The dependencies in a submission. Refuses unknown positions and cycles.
fn dependencies(submit: &Submit) -> Result<Dependencies, Refusal> {
    let count = submit.jobs.len();
    let mut edges = Vec::new();
    for (child, job) in submit.jobs.iter().enumerate() {
        for &parent in &job.depends_on {
            if parent as usize >= count {
                return Err(Refusal::new(
                    Code::Invalid,
                    format!(
                        "job {child} depends on job {parent}, which does not exist: the submission has only {count} \
                         jobs, numbered from 0"
                    ),
                ));
            }
            edges.push((parent, child as u32));
        }
    }
    if edges.len() > SUBMISSION_EDGES_MAX {
        return Err(Refusal::new(
            Code::TooLarge,
            format!("a submission can contain at most {SUBMISSION_EDGES_MAX} dependencies"),
        ));
    }
    let deps = Dependencies::new(edges);
    if !deps.is_empty() && deps.has_cycle(count) {
        return Err(Refusal::new(Code::Invalid, "the dependencies between the jobs form a cycle"));
    }
    let scouts = submit.plan.as_ref().map_or(0, |plan| plan.policy.scouts);
    if let Some((parent, child)) = deps.edges().iter().find(|(parent, child)| *child < scouts && *parent >= scouts) {
        return Err(Refusal::new(
            Code::Invalid,
            format!("job {child} is a scout job and must run first, so it cannot depend on non-scout job {parent}"),
        ));
    }
    Ok(deps)
}
