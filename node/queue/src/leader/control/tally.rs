//! Counts what a request has changed, and why it left other jobs alone.

use crate::Fault;
use crate::leader::retry::{NoRemake, RetryReply};
use crate::leader::rights::Principal;
use crate::records::command::{ActRefusal, ActRefusals};
use moso_proto::{ShardId, v1};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of job IDs that a request or its reply lists.
pub(super) const LISTED_MAX: usize = 10_000;

/// An owner and a group.
pub type Account = (Arc<str>, Arc<str>);

/// Why a selected job was not changed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Skipped {
    NotLive,
    NotFound,
    NotOwner,
    Finished,
    DependencyFailed,
    BodyDeleted,
    CannotRemake(NoRemake),
    Refused(ActRefusal),
    /// The caller may change the job, but it may not start. This has the message of that check.
    Denied(String),
    KeyTaken,
    ShardFull,
    TaskLive,
    Needed,
    PartOfTask,
    NotInHistory,
}

impl Skipped {
    fn cause(&self) -> v1::SkipCause {
        use v1::SkipCause as Cause;
        match self {
            Skipped::NotLive | Skipped::Refused(ActRefusal::Ended) => Cause::NotLive,
            Skipped::NotFound => Cause::NotFound,
            Skipped::NotOwner => Cause::NotOwner,
            Skipped::Finished => Cause::Finished,
            Skipped::DependencyFailed => Cause::DependencyFailed,
            Skipped::BodyDeleted => Cause::BodyDeleted,
            Skipped::CannotRemake(_) => Cause::CannotRemake,
            Skipped::Refused(ActRefusal::Leased) => Cause::Leased,
            Skipped::Refused(ActRefusal::NotHeld) => Cause::NotHeld,
            Skipped::Refused(ActRefusal::Same) => Cause::Same,
            Skipped::ShardFull | Skipped::Refused(ActRefusal::Full) => Cause::ShardFull,
            Skipped::Denied(_) => Cause::Denied,
            Skipped::KeyTaken => Cause::KeyTaken,
            Skipped::TaskLive => Cause::TaskLive,
            Skipped::Needed => Cause::Needed,
            Skipped::PartOfTask => Cause::PartOfTask,
            Skipped::NotInHistory => Cause::NotInHistory,
        }
    }

    pub fn text(&self) -> &str {
        match self {
            Skipped::NotLive => "it does not exist or has ended",
            Skipped::NotFound => "it does not exist, or is no longer in the archive",
            Skipped::NotOwner => "it belongs to another user",
            Skipped::Finished => "it has finished: use --finished to run it again",
            Skipped::DependencyFailed => {
                "a job that it depends on has failed: retry that job, and this one will be retried too"
            }
            Skipped::BodyDeleted => "its command is no longer stored: submit it again",
            Skipped::CannotRemake(reason) => reason.text(),
            Skipped::Refused(ActRefusal::Ended) => "it has ended",
            Skipped::Refused(ActRefusal::Leased) => "it is leased to a worker",
            Skipped::Refused(ActRefusal::NotHeld) => {
                "it is neither held nor waiting for a start time, other tasks or scout jobs"
            }
            Skipped::Refused(ActRefusal::Same) => "nothing would change",
            Skipped::Refused(ActRefusal::Full) => {
                "its shard has reached the limit on job classes (combinations of queue, share, owner and requirements)"
            }
            Skipped::Denied(message) => message,
            Skipped::KeyTaken => "another job that has not ended has the same unique key",
            Skipped::ShardFull => "its shard has no room for more jobs: try again later",
            Skipped::TaskLive => "its task has not ended: wait for the task, or kill it",
            Skipped::Needed => {
                "another task waits for its task, or reads its outputs, or its notifications are still being sent"
            }
            Skipped::PartOfTask => {
                "arrays and tasks with steps or dependencies can only be deleted as a whole: select all jobs of its task"
            }
            Skipped::NotInHistory => {
                "the history does not have it yet: see `moso doctor`, or force the deletion (--force), after which no \
                 record of the job may remain"
            }
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Tally {
    pub matched: u64,
    pub changed: u64,
    /// A change was repeated, and what its first attempt did is unknown.
    pub interrupted: bool,
    /// Selected jobs of other users.
    pub foreign: u64,
    /// The number of jobs for each reason, and the ID of one of them.
    pub skipped: BTreeMap<Skipped, (u64, u64)>,
    /// The IDs of the first jobs that a retry has selected.
    pub retried: Vec<u64>,
    /// Jobs that a release has left waiting.
    #[serde(skip)]
    pub waiting: u64,
    /// A copy of `changed` that can be read while the request runs.
    #[serde(skip)]
    pub progress: Arc<AtomicU64>,
    /// The limits that have stopped some jobs. The request fails after all others, so that its caller repeats it.
    #[serde(skip)]
    pub postponed: BTreeMap<Account, Fault>,
    first_denial: Option<Fault>,
}

impl Tally {
    pub fn skip(&mut self, reason: Skipped, count: u64, example: u64) {
        self.skipped.entry(reason).or_insert((0, example)).0 += count;
    }

    /// Like [`skip`](Self::skip), for jobs that have not been counted as matching yet.
    pub fn refuse(&mut self, reason: Skipped, count: u64, example: u64) {
        self.matched += count;
        self.skip(reason, count, example);
    }

    pub fn forbid(&mut self, count: u64, example: u64) {
        self.refuse(Skipped::NotOwner, count, example);
    }

    pub(crate) fn count_changed(&mut self, jobs: u64) {
        self.changed += jobs;
        self.progress.store(self.changed, Ordering::Relaxed);
    }

    pub fn list_retried(&mut self, ids: impl IntoIterator<Item = u64>) {
        self.retried.extend(ids.into_iter().take(LISTED_MAX.saturating_sub(self.retried.len())));
    }

    /// Adds what a shard has counted.
    pub fn add(&mut self, part: Tally) {
        self.count_changed(part.changed);
        self.matched += part.matched;
        self.foreign += part.foreign;
        self.list_retried(part.retried);
        self.first_denial = self.first_denial.take().or(part.first_denial);
        for (reason, (count, example)) in part.skipped {
            self.skip(reason, count, example);
        }
    }

    pub fn deny(&mut self, fault: Fault, count: u64, example: u64) {
        self.matched += count;
        self.skip(Skipped::Denied(fault.message.clone()), count, example);
        self.first_denial.get_or_insert(fault);
    }

    pub fn add_action(&mut self, shard: ShardId, changed: u64, refused: ActRefusals) {
        self.count_changed(changed);
        for (reason, count, example) in refused {
            self.skip(Skipped::Refused(reason), count, shard.id(example));
        }
    }

    pub(crate) fn add_retry(&mut self, shard: ShardId, reply: RetryReply) {
        self.list_retried(reply.jobs.iter().map(|&seq| shard.id(seq)));
        self.count_changed(reply.jobs.len() as u64);
        self.matched += reply.jobs.len() as u64;
        let skipped = [(Skipped::DependencyFailed, reply.blocked), (Skipped::BodyDeleted, Vec::from_iter(reply.gone))];
        let finished = reply.refused.map(|(reason, jobs)| (Skipped::CannotRemake(reason), jobs));
        for (reason, jobs) in skipped.into_iter().chain(finished) {
            if let Some(&example) = jobs.first() {
                self.matched += jobs.len() as u64;
                self.skip(reason, jobs.len() as u64, shard.id(example));
            }
        }
    }

    /// Makes a call fail that has changed nothing because a start was denied.
    pub fn check(&self) -> Result<(), Fault> {
        if let Some(fault) = self.postponed.values().next() {
            return Err(fault.clone());
        }
        self.first_denial.clone().filter(|_| self.changed == 0).map_or(Ok(()), Err)
    }

    /// The result for the audit log, which records actions on jobs of other users, and all actions without
    /// authentication.
    pub fn outcome(&self, who: &Principal) -> Option<String> {
        let Tally { matched, changed, foreign, .. } = self;
        if who.is_anyone() {
            (*matched > 0).then(|| format!("{changed} of {matched} changed"))
        } else {
            (*foreign > 0).then(|| format!("{changed} of {matched} changed, {foreign} of others"))
        }
    }

    pub fn into_reply(self) -> v1::ActReply {
        let mut refused = Vec::new();
        for (reason, &(jobs, example)) in &self.skipped {
            refused.push(v1::ActRefusal {
                reason: reason.text().to_owned(),
                cause: reason.cause().into(),
                jobs,
                example,
            });
        }
        refused.sort_by(|a, b| a.reason.cmp(&b.reason));
        // A workflow without live jobs counts as one.
        let matched = self.matched.max(self.changed);
        let Tally { changed, interrupted, waiting, retried: jobs, .. } = self;
        v1::ActReply { matched, changed, interrupted, refused, waiting, jobs }
    }
}
