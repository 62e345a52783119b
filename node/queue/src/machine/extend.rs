//! Adds jobs to an array. An array reserves spare numbers when it is submitted, so its jobs stay in one range.

use super::Machine;
use crate::base::error::Refusal;
use crate::base::limits::LIVE_JOBS_MAX;
use crate::machine::tables::Known;
use crate::records::command::{Amend, Extend, Reply};
use crate::records::effect::Effects;
use crate::records::plan::{ENDED_MAX, Plan};
use crate::records::workflow::Workflow;
use moso_proto::{Code, JobState};

impl Machine {
    pub(super) fn extend(&mut self, extend: Extend, effects: &mut Effects) -> Reply {
        if let Some(reply) = self.repeated(&extend.submission, extend.content) {
            return reply;
        }
        if let Err(refusal) = self.check_extension(&extend) {
            return Reply::Refused(refusal);
        }
        let Extend { submission, content, task, jobs, body, ended, mut amend, .. } = extend;
        let ended = ended.filter(|_| !self.tasks.contains(task));
        let reopens = ended.is_some();
        if let Some(ended) = ended {
            self.rounds += 1;
            if !self.reopen(*ended, effects) {
                return Reply::Refused(Refusal::new(
                    Code::Internal,
                    "cannot reopen the task: its archived record is inconsistent with this shard",
                ));
            }
        }
        if amend.as_ref().is_some_and(|amend| amend.revision.is_some()) {
            self.keep_goal(task, self.tasks.live(task).reached_goal());
        }
        let is_watched = amend.as_ref().is_some_and(|amend| amend.by_watch.is_some());
        if !body.is_empty() {
            self.replace_body(task, body, effects);
        }
        let dropping = amend.as_mut().and_then(|amend| amend.dropping.take());
        let first = if jobs == 0 {
            task + 1 + u64::from(self.tasks.live(task).jobs)
        } else if is_watched {
            self.add_batches(task, jobs, effects)
        } else if dropping.is_some() {
            self.grow(task, jobs, false, effects)
        } else {
            // A step whose jobs have all ended is still in memory.
            let reopens = reopens || !self.tasks.live(task).is_live();
            amend.iter().for_each(|amend| self.build_again(task, amend, effects));
            self.revive_step(task);
            self.resume_workflow(task);
            match amend.as_mut().and_then(|amend| amend.fed.take()) {
                Some(fed) => {
                    let work = self.tasks.edit(task).expect("it is live, or was just reopened");
                    let first = work.first() + u64::from(work.jobs);
                    if reopens {
                        work.forgive();
                    }
                    self.feed(task, *fed, effects);
                    first
                }
                None => self.grow(task, jobs, reopens, effects),
            }
        };
        amend.iter().for_each(|amend| self.prefer(task, (first - task - 1) as u32, &amend.near, effects));
        amend.into_iter().for_each(|amend| self.amend(task, *amend, "moso", effects));
        dropping.into_iter().for_each(|dropping| self.drop_jobs(task, dropping.jobs, effects));
        self.remember(submission, Known { task: first - 1, jobs, content });
        Reply::Submitted { task: first - 1, jobs, repeated: false }
    }

    fn check_extension(&self, extend: &Extend) -> Result<(), Refusal> {
        let refuse = |code, text: String| Err(Refusal::new(code, text));
        self.check_new_id(&extend.submission)?;
        let ended = extend.ended.as_ref().filter(|_| extend.round == self.rounds).map(|ended| &ended.0);
        let live = self.task(extend.task);
        let Some(task) = live.as_deref().or(ended.map(|ended| &ended.task)) else {
            return refuse(
                Code::VersionMismatch,
                "the task ended while the request was being processed: try again".into(),
            );
        };
        let id = self.shard.id(task.seq);
        if !task.array {
            return refuse(
                Code::Invalid,
                format!("task {id} cannot be extended because it is not a job array: submit a new task"),
            );
        }
        let workflow = self.workflow_of(task.seq).or(ended.and_then(|ended| Some(&ended.workflow.as_ref()?.workflow)));
        let fed = extend.amend.as_ref().and_then(|amend| amend.fed.as_ref());
        fed.map_or(Ok(()), |fed| fed.check(task))?;
        let dropping = extend.amend.as_ref().and_then(|amend| amend.dropping.as_ref());
        let only_drops = dropping.is_some() && extend.jobs == 0;
        if task.seq != extend.task
            || workflow.is_some_and(|workflow| {
                workflow.seq != task.seq
                    || fed.is_none() && !only_drops && (workflow.parent.is_some() || task.feed().is_some())
            })
        {
            return refuse(
                Code::Invalid,
                format!("task {id} gets its jobs from other jobs' outputs: extend the first task"),
            );
        }
        let outdates = |amend: &Amend| amend.revision.is_some() && !amend.outdated.is_empty();
        let only_outdates = extend.jobs == 0 && extend.amend.as_deref().is_some_and(outdates);
        let steps = self.steps(task.seq).or(ended.and_then(|ended| ended.steps()));
        if !only_outdates && steps.is_some_and(|steps| steps.is_sealed()) {
            return refuse(
                Code::WrongState,
                format!("task {id} cannot be extended because its output datasets are being closed: submit a new task"),
            );
        }
        if let Some(amend) = &extend.amend {
            self.check_watcher(task.seq, amend)?;
            amend.check_replaced(workflow)?;
            let ended_with = self.task(task.seq).is_none().then_some(task.counts[JobState::Finished as usize]);
            if amend.if_ended_with.is_some() && amend.if_ended_with != ended_with {
                return refuse(Code::Conflict, "another request has retried the task: try again after it ends".into());
            }
        }
        if extend.from > 0 && extend.from != task.jobs {
            let text = format!("task {id} has {} jobs, not {}: somebody else has extended it", task.jobs, extend.from);
            return refuse(Code::Conflict, text);
        }
        dropping.map_or(Ok(()), |dropping| dropping.check(task, extend.jobs, id))?;
        if extend.jobs == 0 && !only_drops && !only_outdates || extend.jobs > task.spare() {
            let text = format!(
                "task {id} can be extended by at most {} jobs, but {} were requested: submit a new task",
                task.spare(),
                extend.jobs
            );
            return refuse(Code::TooLarge, text);
        }
        if task.plan.as_ref().is_some_and(|plan| plan.progress.ended.len() >= ENDED_MAX)
            || workflow.is_some_and(Workflow::is_full)
        {
            return refuse(Code::TooLarge, format!("task {id} has been extended too many times: submit a new task"));
        }
        if self.live() + u64::from(extend.jobs) > LIVE_JOBS_MAX
            || !self.classes.has_room_for(ended.iter().flat_map(|ended| ended.parts()).map(|(_, key)| &**key))
        {
            return refuse(Code::Busy, "this shard has no room for more jobs".into());
        }
        self.check_key_is_free(ended)
    }

    /// Adds array jobs without a record. Returns the number of the first one.
    pub(super) fn grow(&mut self, seq: u64, jobs: u32, reopens: bool, effects: &mut Effects) -> u64 {
        self.touch(seq);
        let (expired, held) =
            (self.has_expired(&self.tasks.live(seq)), self.workflow_of(seq).is_some_and(|workflow| workflow.held));
        let task = self.tasks.edit(seq).expect("it is live, or was just reopened");
        let (start, bytes) = (task.jobs, task.memory_bytes());
        task.jobs += jobs;
        if reopens {
            task.resume("extended by hand");
        }
        if reopens || task.too_many_failed() {
            task.forgive();
        }
        if expired {
            task.expires_at_ms = 0;
        }
        if let Some(end) = task.rest_ended() {
            let open = || Box::new(Plan::open());
            task.plan.get_or_insert_with(open).progress.ended.push((start, end));
            task.rest_end = None;
        }
        let begins = task.rest.is_empty();
        if begins {
            task.rest_state = if task.is_paused() || held { JobState::Throttled } else { JobState::Waiting };
        }
        match task.rest.last_mut().filter(|last| last.1 == start) {
            Some(last) => last.1 += jobs,
            None => task.rest.push((start, start + jobs)),
        }
        let (state, first) = (task.rest_state, task.first() + u64::from(start));
        task.counts[state as usize] += jobs;
        self.task_bytes += task.memory_bytes();
        self.task_bytes -= bytes;
        self.classes.counts_mut(task.class)[state as usize] += jobs;
        self.unmade += u64::from(jobs);
        // The jobs without a record have one state, so a feed gives records to those that may start before the others.
        let some_wait = task.feed().is_some() && task.closed(u32::MAX).is_some();
        let waits = some_wait || task.closed(start).is_some();
        if begins && state == JobState::Waiting && !waits {
            self.start_rest(seq, effects);
        } else if state == JobState::Activated {
            // Adds all of them to the ready index anew.
            effects.unready += u64::from(self.tasks.live(seq).rest_len() - jobs);
            effects.ready_arrays.push(seq);
        }
        first
    }
}
