//! The rules for deleting ended jobs, at a user's request or because they have expired.

use super::act::check_selector;
use super::{Skipped, Tally};
use crate::leader::admission::check::{self, invalid};
use crate::leader::retry::{RetryCall, Window};
use crate::leader::rights::Principal;
use crate::records::ended::EndedTask;
use crate::records::job::EndedJob;
use crate::records::retention::{DeletedJob, Deletion, RetentionCommand};
use crate::{ArchivedTask, Command, Fault};
use moso_proto::{JobState, ShardId, v1};
use std::collections::BTreeSet;

/// Checks a request. Returns its selector, and the conditions on each job, which are those of a retry.
pub fn check_request(
    request: v1::ActRequest,
    v1::Delete { force }: v1::Delete,
    who: &Principal,
) -> Result<(v1::Selector, RetryCall), Fault> {
    let v1::ActRequest { selector, dry_run, actor, .. } = request;
    let selector = check_selector(selector)?;
    let mut states = Vec::new();
    for name in &selector.states {
        let selected: moso_proto::StateSet = name.parse().map_err(|error| invalid(format!("{error}")))?;
        if !selected.states().all(JobState::is_final) {
            return Err(invalid(format!("jobs in the state {name} have not ended: kill them before you delete them")));
        }
        states.extend(selected.states());
    }
    if states.is_empty() {
        let is_selected =
            |state: &JobState| *state == JobState::Failed || state.is_final() && selector.failure.is_empty();
        states.extend(JobState::ALL.into_iter().filter(is_selected));
    }
    let (error, ended_ms) = (selector.error, selector.ended_ms());
    let actor = check::name("actor", who.name_or(&actor))?.into();
    let call = RetryCall { states, error, ended_ms, actor, dry_run, overrides_history: force, ..RetryCall::default() };
    Ok((selector, call))
}

/// What a window does not show about its task.
#[derive(Clone, Copy, Default)]
pub struct Whole {
    pub has_later_windows: bool,
    /// See [`DeleteBatch::has_jobs_elsewhere`].
    pub has_jobs_elsewhere: bool,
    /// The task is a workflow whose rows have expired before its record in the archive.
    pub is_forgotten: bool,
}

/// Collects the deletions for one command.
pub struct DeleteBatch {
    shard: ShardId,
    who: Principal,
    call: RetryCall,
    round: u64,
    tasks: Vec<Deletion>,
    /// Tasks that others wait for, or whose outputs they read, or whose notifications are still to be sent.
    pub needed: BTreeSet<u64>,
    /// See [`Machine::history_before_ms`](crate::Machine::history_before_ms).
    pub history_before_ms: u64,
    pub tally: Tally,
    /// The files that deleted jobs have returned, each with its task.
    pub value_files: Vec<(u64, String)>,
}

impl DeleteBatch {
    pub fn new(shard: ShardId, who: Principal, call: RetryCall, round: u64) -> Self {
        let (tasks, needed, tally, value_files) = Default::default();
        DeleteBatch { shard, who, call, round, tasks, needed, history_before_ms: u64::MAX, tally, value_files }
    }

    /// Whether all windows of a task must be [checked](Self::has_jobs_elsewhere) before the first is added.
    pub fn needs_check(&self, task: &EndedTask) -> bool {
        (task.workflow.is_some() || task.task.array && task.task.jobs > 1)
            && self.call.only.queue.or(self.call.only.share).is_some()
    }

    /// Whether some jobs are outside the selected queue or share, which their task's record does not show.
    pub fn has_jobs_elsewhere(&self, archived: &ArchivedTask) -> bool {
        archived
            .jobs
            .values()
            .chain(archived.finished.values())
            .any(|ended| !self.call.only.class(&ended.key, ended.job.home))
    }

    /// Adds the selected jobs in one window of a task. The windows must come in the order of their numbers.
    pub fn add(&mut self, archived: &ArchivedTask, window: Window, whole: Whole) {
        let (ended, step) = (&archived.task, archived.step());
        let all = || archived.jobs.iter().chain(&archived.finished);
        let has_all = ended.workflow.is_none() && (!step.array || all().count() == step.jobs as usize);
        // The jobs of a list may be in other queues than their task.
        let is_whole =
            (!has_all || all().next().is_none()) && !whole.has_jobs_elsewhere && self.selects_whole(ended, window);
        let selected: Vec<_> = all().filter(|(_, job)| is_whole || self.call.selects(job, step, window)).collect();
        if selected.is_empty() && !is_whole {
            return;
        }
        let (count, is_whole) = (selected.len() as u64, is_whole || has_all && selected.len() == all().count());
        if let Some(reason) = self.refusal(archived, window, is_whole) {
            if let Some((_, example)) = selected.first() {
                self.tally.refuse(reason, count, self.shard.id(example.job.seq));
            }
            return;
        }
        self.tally.matched += count;
        self.tally.count_changed(count);
        self.tally.foreign += if ended.key.owner == self.who.user { 0 } else { count };
        if !self.call.dry_run {
            let recorded = selected.into_iter().filter(|(at, _)| !archived.unmade.contains(at));
            self.push(ended, recorded.map(|(_, job)| job), is_whole && !whole.has_later_windows, whole);
        }
    }

    /// Whether the task's own record shows that all its jobs are selected.
    fn selects_whole(&self, ended: &EndedTask, window: Window) -> bool {
        let call = &self.call;
        let has_jobs = |state: JobState| ended.parts().any(|(step, _)| step.counts[state as usize] > 0);
        let times = [ended.task.created_ms, ended.task.ended_ms];
        call.jobs.is_empty()
            && call.error.is_none()
            && call.only.failure.is_none()
            && call.only.class(&ended.key, 0)
            && times.into_iter().all(|time_ms| call.ended_ms.contains(&window.past_ms(time_ms)))
            && JobState::ALL.into_iter().all(|state| call.states.contains(&state) || !has_jobs(state))
    }

    fn refusal(&self, archived: &ArchivedTask, window: Window, is_whole: bool) -> Option<Skipped> {
        let EndedTask { task, key, .. } = &archived.task;
        let reasons = [
            (!self.who.may_steer(&key.owner, &key.group), Skipped::NotOwner),
            (archived.lives, Skipped::TaskLive),
            // In such tasks, a job without a record would pass for one that has succeeded or never started.
            (!is_whole && (task.array || task.deps().is_some()), Skipped::PartOfTask),
            (self.needed.contains(&task.seq), Skipped::Needed),
            (window.past_ms(task.ended_ms) >= self.history_before_ms, Skipped::NotInHistory),
        ];
        reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }

    fn push<'a>(&mut self, ended: &EndedTask, jobs: impl Iterator<Item = &'a EndedJob>, with_task: bool, whole: Whole) {
        let task = &ended.task;
        let deleted = |EndedJob { job, ended_ms, report, .. }: &EndedJob| {
            let has_finished = job.state == JobState::Finished;
            let file = report.printed_and_returned().1.map(|value| value.file);
            self.value_files.extend(file.filter(|file| has_finished && !file.is_empty()).map(|file| (task.seq, file)));
            DeletedJob {
                seq: job.seq,
                ended_ms: *ended_ms,
                is_clean: has_finished && job.attempt == 1 && job.ttl_ms > 0,
            }
        };
        self.tasks.push(Deletion {
            task: task.seq,
            created_ms: task.created_ms,
            jobs: jobs.map(deleted).collect(),
            has_body: task.keeps_body(),
            ended_ms: with_task.then_some(task.ended_ms),
            workflow: ended
                .workflow
                .as_ref()
                .filter(|_| with_task && !whole.is_forgotten)
                .map(|ended| Box::new(ended.workflow.clone())),
        });
    }

    pub fn take_command(&mut self) -> Option<Command> {
        let tasks = std::mem::take(&mut self.tasks);
        (!tasks.is_empty()).then(|| Command::Retention(Box::new(RetentionCommand::Delete { round: self.round, tasks })))
    }
}
