//! Retries the jobs of many small tasks with one command.

use super::retry::has_job_limits;
use super::{Account, Skipped, Tally};
use crate::base::limits::COMMAND_JOBS_MAX;
use crate::leader::retry::{RetryCall, RetryReply, Storage, Window};
use crate::leader::rights::Principal;
use crate::leader::rights::start::{Start, Way};
use crate::meta::MetaView;
use crate::records::command::{ResultStatus, RetryCommand};
use crate::records::ended::EndedTask;
use crate::records::job::EndedJob;
use crate::records::origin::UniqueKey;
use crate::{ArchivedTask, Command, Fault};
use moso_proto::{Code, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

/// Size at which a command takes no more tasks, so that it delays other commands only briefly.
const BYTES_MAX: usize = 1 << 20;

/// Jobs by owner and group.
pub type Charges = BTreeMap<Account, u32>;

pub struct RetryBatch {
    shard: ShardId,
    who: Principal,
    meta: Arc<MetaView>,
    call: RetryCall,
    tasks: Vec<RetryCommand>,
    /// For each of them: its reply, and whether it is another user's.
    replies: Vec<(RetryReply, bool)>,
    bytes: usize,
    tally: Tally,
    /// What must be counted towards users' limits before the command is proposed.
    pub charges: Charges,
}

fn key_of(retry: &RetryCommand) -> Option<&Arc<UniqueKey>> {
    retry.ended.as_ref()?.0.task.unique_key()
}

impl RetryBatch {
    pub fn new(shard: ShardId, who: Principal, meta: Arc<MetaView>, call: RetryCall) -> Self {
        let (tasks, replies, bytes, tally, charges) = Default::default();
        RetryBatch { shard, who, meta, call, tasks, replies, bytes, tally, charges }
    }

    /// Whether a task is worth reading for [`add`](Self::add).
    pub fn may_take(task: &EndedTask) -> bool {
        task.workflow.is_none() && task.task.jobs as usize <= COMMAND_JOBS_MAX
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// Returns `false` if the task needs commands of its own.
    pub fn add(&mut self, task: ArchivedTask, window: Window, storage: &impl Storage) -> Result<bool, Fault> {
        let selected: Vec<_> = task.jobs.values().filter(|job| self.call.selects(job, task.step(), window)).collect();
        let Some(first) = selected.first() else { return Ok(true) };
        let (count, example, class) = (selected.len() as u64, self.shard.id(first.job.seq), task.task.key.clone());
        if !self.who.may_steer(&class.owner, &class.group) {
            self.tally.forbid(count, example);
            return Ok(true);
        }
        // These include the jobs that were closed because of the selected ones.
        let chosen = task.choose(&Default::default(), |job| self.call.selects(job, task.step(), window)).jobs;
        if let Err(fault) = chosen.iter().try_for_each(|at| self.check_start(&task.jobs[at], window)) {
            self.tally.deny(fault, count, example);
            return Ok(true);
        }
        let (reply, retry) = task.plan(&self.call, None, window, storage)?;
        if reply.next.is_some() {
            return Ok(false);
        }
        let Some(retry) = retry else {
            self.tally.add_retry(self.shard, reply);
            return Ok(true);
        };
        if has_job_limits(&self.who, (&class.owner, &class.group), &self.meta) {
            *self.charges.entry((class.owner.clone(), class.group.clone())).or_default() += retry.jobs.len() as u32;
        }
        self.bytes += retry.encoded_len();
        self.tasks.push(retry);
        self.replies.push((reply, class.owner != self.who.user));
        Ok(true)
    }

    fn check_start(&self, ended: &EndedJob, window: Window) -> Result<(), Fault> {
        let (class, priority) = (&ended.key, Some(ended.job.priority));
        let share = self.meta.share_by_id(class.share).map(|share| share.name.as_str());
        let (owner, group, label) = (&*class.owner, &*class.group, &*class.label);
        let start = Start { way: Way::Retry, owner, group, label, priority, share, queue: None };
        start.check(&self.who, &self.meta, window.now_ms).map_err(|denied| denied.fault)
    }

    /// The round in which the tasks were read, and the unique keys that they need again.
    pub fn keys(&self) -> (u64, BTreeSet<Arc<UniqueKey>>) {
        let round = self.tasks.first().map_or(0, |retry| retry.round);
        (round, self.tasks.iter().filter_map(key_of).cloned().collect())
    }

    /// Leaves out the tasks whose keys are held in other shards.
    pub fn skip_taken(&mut self, taken: &BTreeMap<Arc<UniqueKey>, u64>) {
        for (retry, (mut reply, is_foreign)) in take(&mut self.tasks).into_iter().zip(take(&mut self.replies)) {
            if key_of(&retry).is_some_and(|key| taken.contains_key(key)) {
                self.refuse(Skipped::KeyTaken, &mut reply);
                self.tally.add_retry(self.shard, reply);
            } else {
                self.tasks.push(retry);
                self.replies.push((reply, is_foreign));
            }
        }
    }

    fn refuse(&mut self, reason: Skipped, reply: &mut RetryReply) {
        let jobs = take(&mut reply.jobs);
        self.tally.refuse(reason, jobs.len() as u64, self.shard.id(jobs[0]));
    }

    pub fn take_command(&mut self) -> Option<Command> {
        let tasks = take(&mut self.tasks);
        (!tasks.is_empty()).then_some(Command::RetryAll { not_before_ms: self.call.ended_ms.end, tasks })
    }

    /// Takes the reply to the command.
    pub fn finish(mut self, verdicts: &[ResultStatus]) -> Tally {
        for ((mut reply, is_foreign), verdict) in take(&mut self.replies).into_iter().zip(verdicts) {
            if let ResultStatus::Refused(code) = verdict {
                let reason = if *code == Code::Conflict { Skipped::KeyTaken } else { Skipped::ShardFull };
                self.refuse(reason, &mut reply);
            }
            self.tally.foreign += if is_foreign { reply.jobs.len() as u64 } else { 0 };
            self.tally.add_retry(self.shard, reply);
        }
        self.tally
    }
}
