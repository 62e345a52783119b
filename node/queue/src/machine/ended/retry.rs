//! Runs ended jobs again. The leader reads their records in the archive, which the machine itself never does.

use crate::base::error::Refusal;
use crate::base::limits::LIVE_JOBS_MAX;
use crate::machine::Machine;
use crate::machine::refusal::Tally;
use crate::records::command::ResultStatus;
use crate::records::command::{ActRefusal, Amend, Reply, RetryCommand};
use crate::records::effect::Effects;
use crate::records::ended::EndedTask;
use crate::records::job::{EndedJob, Job, Reason};
use crate::records::origin::key_is_taken;
use crate::records::plan::Stage;
use crate::records::remake::CHANGES_MAX;
use crate::records::rows::{self, Row};
use crate::records::task::Task;
use bytes::Bytes;
use moso_proto::{Code, JobState};

impl Machine {
    pub(in crate::machine) fn retry(&mut self, retry: RetryCommand, effects: &mut Effects) -> Reply {
        let RetryCommand { round, task, ended, mut jobs, attempts, actor, amend, outputs } = retry;
        let earlier: Vec<EndedJob> = jobs.iter().map(|(job, _)| job.clone()).collect();
        self.more_for_retry(task, ended.as_ref().map(|ended| &ended.0), &mut jobs);
        for (job, _) in &mut jobs {
            job.go_home();
            amend.iter().for_each(|amend| amend.apply_to(job));
        }
        let ended = ended.filter(|_| !self.tasks.contains(task));
        if let Err(refusal) =
            self.check_retry(round, task, ended.as_ref().map(|ended| &ended.0), &jobs, amend.as_deref())
        {
            return Reply::Refused(refusal);
        }
        self.rounds += 1;
        let accepted = self.accepted_part(task, ended.as_ref().map(|ended| &ended.0), &jobs);
        let revision = amend.as_ref().and_then(|amend| amend.revision.as_ref());
        let (is_revision, is_remake) =
            (revision.is_some(), revision.is_some_and(|revision| revision.settled.is_some()));
        let live = self.task(task);
        let record = live.as_deref().or_else(|| Some(ended.as_ref()?.0.parts().find(|(part, _)| part.seq == task)?.0));
        let goal = record.filter(|_| is_revision).map_or(0, Task::reached_goal);
        let reopens = ended.is_some();
        let reopened = ended.is_some_and(|mut ended| {
            if ended.0.workflow.is_none() {
                ended.0.task.resume("run again by hand");
            }
            self.reopen(*ended, effects)
        });
        if reopens != reopened || !self.tasks.contains(task) {
            return Reply::Refused(Refusal::new(
                Code::VersionMismatch,
                "the task ended while the request was being processed: try again",
            ));
        }
        self.keep_goal(task, goal);
        let retries = reopens || amend.is_none() || !jobs.is_empty();
        amend.iter().for_each(|amend| self.build_again(task, amend, effects));
        if !jobs.is_empty() {
            let scouts_again = self.has_failed_scouts(task, &jobs);
            self.revive_step(task);
            let step = self.tasks.edit_if(task, |step| scouts_again && step.stage() == Some(Stage::Open));
            if let Some(plan) = step.and_then(|step| step.plan.as_mut()) {
                (plan.progress.stage, plan.progress.verdict) = (Stage::Scouts, Box::default());
            }
        }
        let mut tally = Tally::default();
        let mut back = Vec::with_capacity(jobs.len());
        for ((job, body), earlier) in jobs.into_iter().zip(earlier) {
            let seq = job.job.seq;
            match self.bring_back(task, job, body, attempts, effects) {
                true => {
                    self.keep_earlier(earlier, effects);
                    back.push(seq);
                }
                false => tally.refuse(ActRefusal::Ended, 1, seq),
            }
        }
        if !back.is_empty() {
            self.remake(task, &outputs, is_revision, effects);
        }
        if retries {
            self.tasks.edit(task).expect("it is live, or was just reopened").forgive();
        }
        // The cluster's own reruns undo no stop.
        if retries && !is_remake {
            self.resume_workflow(task);
        }
        if let Some(accepted) = accepted.filter(|_| !back.is_empty()) {
            self.accept_again(task, accepted);
        }
        for &seq in &back {
            self.await_parents(task, seq, effects);
            let state = self.jobs.get(seq).expect("just brought back").state;
            self.log_change(seq, state, Reason::None, &actor, "run again", effects);
        }
        amend.into_iter().for_each(|amend| self.amend(task, *amend, &actor, effects));
        self.settle_task(task, effects);
        tally.changed = back.len() as u64;
        tally.reply()
    }

    pub(in crate::machine) fn retry_all(
        &mut self,
        not_before_ms: u64,
        tasks: Vec<RetryCommand>,
        effects: &mut Effects,
    ) -> Reply {
        if let Err(refusal) = tasks.iter().try_for_each(|retry| self.check_round(retry.round)) {
            return Reply::Refused(refusal);
        }
        self.now_ms = not_before_ms.clamp(self.now_ms, self.now_ms.saturating_add(1));
        let verdicts =
            tasks.into_iter().map(|retry| match self.retry(RetryCommand { round: self.rounds, ..retry }, effects) {
                Reply::Refused(refusal) => ResultStatus::Refused(refusal.code),
                _ => ResultStatus::Accepted,
            });
        Reply::Results(verdicts.collect())
    }

    fn check_round(&self, round: u64) -> Result<(), Refusal> {
        if self.level.retries_jobs() && round == self.rounds {
            return Ok(());
        }
        let message = "the request conflicted with a concurrent retry of other jobs: try again";
        Err(Refusal::new(Code::VersionMismatch, message))
    }

    /// Whether these jobs include all scouts of a step of which nothing has finished. The others then wait for them again.
    fn has_failed_scouts(&self, task: u64, jobs: &[(EndedJob, Bytes)]) -> bool {
        let step = self.tasks.live(task);
        let Some(plan) = step.plan.as_ref().filter(|plan| plan.progress.stage == Stage::Stopped) else { return false };
        let is_back = |scout: u64| {
            jobs.iter().any(|(ended, _)| ended.job.seq == scout && ended.job.attempt < self.level.leases_max())
        };
        step.role.is_some()
            && !step.is_live()
            && step.outputs() == 0
            && (step.first()..).take(plan.policy.scouts as usize).all(is_back)
    }

    fn check_retry(
        &self,
        round: u64,
        task: u64,
        ended: Option<&EndedTask>,
        jobs: &[(EndedJob, Bytes)],
        amend: Option<&Amend>,
    ) -> Result<(), Refusal> {
        self.check_round(round)?;
        self.check_key_is_free(ended)?;
        let steps = ended.iter().flat_map(|ended| ended.parts()).map(|(_, key)| &**key);
        let keys = jobs.iter().map(|(job, _)| &*job.key).chain(steps);
        if !self.classes.has_room_for(keys) || self.live() + jobs.len() as u64 > LIVE_JOBS_MAX {
            return Err(Refusal::new(Code::Busy, "this shard has no room for more jobs"));
        }
        let workflow = self.workflow_of(task).or(ended.and_then(|ended| Some(&ended.workflow.as_ref()?.workflow)));
        amend.iter().try_for_each(|amend| amend.check_replaced(workflow))?;
        let live = self.task(workflow.map_or(task, |workflow| workflow.seq));
        let work = live.as_deref().or(ended.map(|ended| &ended.task));
        let changes = work.and_then(Task::revised).map_or(0, |revised| revised.changed_ms.len());
        let has_new_code = amend.and_then(|amend| amend.revision.as_ref()).is_some_and(|new| new.has_new_code);
        match workflow.is_some_and(|workflow| workflow.is_full()) || has_new_code && changes >= CHANGES_MAX {
            true => Err(Refusal::new(Code::TooLarge, "the task has been retried too many times: submit a new task")),
            false => Ok(()),
        }
    }

    /// Refuses to reopen a task whose unique key another task has taken since.
    pub(in crate::machine) fn check_key_is_free(&self, ended: Option<&EndedTask>) -> Result<(), Refusal> {
        let Some(EndedTask { task, .. }) = ended else { return Ok(()) };
        let holder = task.unique_key().and_then(|key| self.tasks.with_key(key));
        let Some(other) = holder.filter(|holder| holder.seq != task.seq) else { return Ok(()) };
        Err(key_is_taken(self.shard.id(task.seq), self.shard.id(other.seq)))
    }

    /// Makes an ended task live again. `false`: no such task can have ended here.
    pub(in crate::machine) fn reopen(&mut self, (ended, body): (EndedTask, Bytes), effects: &mut Effects) -> bool {
        if ended.workflow.is_some() {
            return self.reopen_workflow(ended, effects);
        }
        let EndedTask { mut task, key, .. } = ended;
        let end = task.first().saturating_add(u64::from(task.jobs));
        let before = self.tasks.before(end).next().map_or(0, |t| t.first() + u64::from(t.jobs));
        let whole = task.jobs > 0 && task.ended() == task.jobs && task.rest.is_empty();
        let in_workflow = self.workflow_of(task.seq).is_some();
        if !whole
            || in_workflow
            || task.seq < before.max(1)
            || end > self.next_seq
            || (task.array && task.deps().is_some())
        {
            return false;
        }
        task.class = self.intern(&key);
        effects.ended_tasks.push((task.seq, std::mem::take(&mut task.ended_ms), Bytes::new()));
        if self.has_expired(&task) {
            task.expires_at_ms = 0;
        }
        if task.array {
            effects.bodies.push((task.seq, body));
        }
        self.note_state(task.seq, None, effects);
        self.add_task(task, effects);
        true
    }

    /// Makes an ended job live again. `false`: it has not ended, cannot be redone, or had all possible attempts.
    fn bring_back(
        &mut self,
        task_seq: u64,
        ended: EndedJob,
        body: Bytes,
        attempts: u32,
        effects: &mut Effects,
    ) -> bool {
        let EndedJob { job: old, key, ended_ms, worker, report, .. } = ended;
        let task = self.tasks.live(task_seq);
        let has_ended =
            task.position(old.seq).is_some_and(|at| !task.is_unmade(at)) && self.jobs.get(old.seq).is_none();
        let is_counted = old.state.is_final() && task.counts[old.state as usize] > 0;
        let is_dropped = task.position(old.seq).is_some_and(|at| task.is_dropped(at));
        let may_run = is_counted && !is_dropped && (old.state != JobState::Finished || self.can_remake(&task, old.seq));
        let children: Vec<u64> = match (task.deps(), task.position(old.seq)) {
            (Some(deps), Some(at)) => deps.children(at).map(|child| task.first() + u64::from(child)).collect(),
            _ => Vec::new(),
        };
        // A job cannot be rerun once a job that depends on it has stopped waiting.
        let runs = |child: &u64| self.jobs.get(*child).is_some_and(|child| child.unmet == 0);
        let follows = !task.run_dependents && children.iter().any(runs);
        if !has_ended || !may_run || follows || old.attempt >= self.level.leases_max() {
            return false;
        }
        let attempts = if attempts == 0 { task.retry.max_attempts.max(1) } else { attempts };
        // The history tells a job's ends apart by their times, and a shard's time may stand still for some entries.
        if ended_ms == self.now_ms && self.level.separates_ends() {
            self.now_ms = self.now_ms.saturating_add(1);
        }
        let text = report.errors.first().map_or("", |(_, _, text)| text);
        self.log_end(&old, &worker, (ended_ms, old.state, old.reason), text, effects);
        let class = self.intern(&key);
        // The job waits until all jobs of this command are back, because some may be its parents.
        let mut job = Job::new(old.seq, task_seq, class, JobState::Waiting, self.now_ms);
        job.reason = Reason::Parents;
        (job.priority, job.attempt, job.session) = (old.priority, old.attempt, old.session);
        job.last_attempt = old.attempt.saturating_add(attempts).min(self.level.leases_max());
        job.leased_ms = old.leased_ms.min(self.now_ms);
        self.note_remake(&mut job, old.state);
        self.jobs.insert(job);
        self.note_retry(old.seq, old.attempt);
        self.classes.counts_mut(class)[JobState::Waiting as usize] += 1;
        self.tasks.recount(task_seq, old.state, JobState::Waiting);
        if !self.tasks.live(task_seq).array {
            effects.bodies.push((old.seq, body));
        }
        for child in children {
            if let Some(child) = self.jobs.edit_if(child, |child| child.unmet > 0) {
                child.unmet += 1;
            }
        }
        if self.tasks.live(task_seq).role.is_some() {
            effects.rows.push(Row::Delete(rows::ended_job(old.seq)));
        }
        effects.ended_jobs.push((old.seq, ended_ms, Bytes::new()));
        true
    }

    /// Lets a job that came back wait for the live jobs on which it depends, or makes it ready.
    fn await_parents(&mut self, task_seq: u64, seq: u64, effects: &mut Effects) {
        let task = self.tasks.live(task_seq);
        let lives = |parent: &u32| self.jobs.get(task.first() + u64::from(*parent)).is_some();
        let position = task.position(seq).expect("the job is the task's");
        let unmet = task.deps().map_or(0, |deps| deps.parents(position).filter(lives).count());
        // A job that was started early must not wait for its original start time now.
        let has_run = self.level.retries_at_once() && self.jobs.get(seq).is_some_and(|job| job.attempt > 0);
        let ready_ms = if has_run && task.role.is_none() { self.now_ms } else { task.not_before_ms.max(self.now_ms) };
        let job = self.jobs.edit(seq).expect("the caller holds a live job");
        (job.unmet, job.ready_ms) = (unmet as u32, ready_ms);
        if unmet == 0 {
            self.advance(seq, Reason::NotBefore, effects);
        }
    }
}
