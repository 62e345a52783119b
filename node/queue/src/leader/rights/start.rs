//! The checks of everything that starts a job or lets it start sooner, whichever API is asked.

use super::Principal;
use crate::Fault;
use crate::base::limits::{PRIORITY_DEFAULT, PRIORITY_MAX};
use crate::meta::{MetaView, QueueEntry};
use moso_proto::Code;
use moso_proto::object::{QueueState, Subject};
use serde::{Deserialize, Serialize};

/// When a caller should try a closed queue again, ms.
const CLOSED_RETRY_MS: u32 = 10_000;

/// How jobs are started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Way {
    Submit,
    Retry,
    Extend,
    Release,
    Move,
    /// Another priority, share, command or other needs for live jobs.
    Change,
}

/// Jobs that a caller wants to start, as they will be afterwards.
#[derive(Clone, Copy, Debug)]
pub struct Start<'a> {
    pub way: Way,
    pub owner: &'a str,
    pub group: &'a str,
    pub label: &'a str,
    /// The highest of their priorities. This and the share are `None` if the caller only changes something else, so
    /// that a task can be brought within both rights one after the other.
    pub priority: Option<i32>,
    pub share: Option<&'a str>,
    /// The queue that gets them. `None`: they stay in theirs.
    pub queue: Option<&'a QueueEntry>,
}

/// Why jobs may not start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Denied {
    pub check: Check,
    pub fault: Fault,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Check {
    Role,
    Ban,
    Priority,
    Share,
    Queue,
}

impl Check {
    /// Its name in the counts of rejected calls.
    pub fn name(self) -> &'static str {
        match self {
            Check::Role => "submission",
            Check::Ban => "banned",
            Check::Priority => "priority",
            Check::Share => "share",
            Check::Queue => "closed queue",
        }
    }
}

impl Start<'_> {
    /// Checks roles, bans, the priority, the share and the queue. Caps on running jobs hold when jobs are leased, and
    /// those on live jobs and rates need the node's counts.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn check(&self, who: &Principal, meta: &MetaView, now_ms: u64) -> Result<(), Denied> {
        self.check_role(who).map_err(|text| forbidden(Check::Role, text))?;
        self.check_bans(who, meta).map_err(|text| forbidden(Check::Ban, text))?;
        self.priority.map_or(Ok(()), |priority| check_priority(who, meta, self.owner, self.group, priority))?;
        self.check_share(who, meta).map_err(|text| forbidden(Check::Share, text))?;
        self.queue.map_or(Ok(()), |queue| check_queue(queue, meta, now_ms))
    }

    fn check_role(&self, who: &Principal) -> Result<(), String> {
        let Start { way, owner, group, .. } = *self;
        let manages = way != Way::Submit && !group.is_empty() && who.production.contains(group);
        let why = match (who.submitter, *who.user == *owner) {
            // Such an owner's jobs would count towards other caps than a user's.
            _ if way == Way::Submit && !Subject::of_key(owner).is_single_user() => {
                format!("the name {owner:?} stands for a group, a label, a limit or everybody")
            }
            _ if manages || who.may_submit(owner, group) => return Ok(()),
            (false, _) => "they lack the submitter role".to_owned(),
            (true, false) => format!("only operators may submit for another owner ({owner:?})"),
            (true, true) => format!("they are not in the group {group:?}"),
        };
        let verb = match way {
            Way::Submit => "submit",
            Way::Retry => "retry",
            Way::Extend => "extend",
            Way::Release => "release",
            Way::Move => "move",
            Way::Change => "change",
        };
        Err(format!("user {} may not {verb} this: {why}", who.name_or(owner)))
    }

    fn check_bans(&self, who: &Principal, meta: &MetaView) -> Result<(), String> {
        // An operator must be able to empty a queue or a share, whoever has jobs there.
        if who.operator && !who.is_anyone() && matches!(self.way, Way::Move | Way::Change) {
            return Ok(());
        }
        let mut users = [self.owner].into_iter().chain((!who.operator).then_some(&*who.user));
        if let Some(user) = users.find(|user| meta.user(user).banned) {
            return Err(format!("user {user} may not submit: they are banned"));
        }
        match meta.group_name(self.group).is_some_and(|name| meta.user(&name).banned) {
            true => Err(format!("group {} may not submit: it is banned", self.group)),
            false => Ok(()),
        }
    }

    fn check_share(&self, who: &Principal, meta: &MetaView) -> Result<(), String> {
        let Some(share) = self.share.filter(|_| !who.operator) else { return Ok(()) };
        match meta.may_use_share(share, self.owner, self.group, self.label) {
            Err(why) if !meta.has_right_to(share, &who.user) => Err(format!(
                "user {} may not use the share {share}: {why}. Choose another, or ask an operator for the right (shares)",
                self.owner
            )),
            _ => Ok(()),
        }
    }
}

fn forbidden(check: Check, text: String) -> Denied {
    Denied { check, fault: Fault::new(Code::Forbidden, text) }
}

/// The part of [`Start::check`] that is about the priority.
///
/// # Errors
/// If neither the caller, nor the owner, nor the group has a right to it.
pub fn check_priority(who: &Principal, meta: &MetaView, owner: &str, group: &str, priority: i32) -> Result<(), Denied> {
    if who.operator {
        return Ok(());
    }
    let (most, user) = (max_priority(meta, owner, group).max(max_priority(meta, &who.user, "")), &who.user);
    if priority <= most {
        return Ok(());
    }
    let text = format!("priority {priority} is above {most}, the highest that user {user} may use (max_priority)");
    Err(forbidden(Check::Priority, format!("{text}: give the jobs a lower one")))
}

/// The part of [`Start::check`] that is the same for all jobs that a queue gets.
///
/// # Errors
/// If it takes no jobs now.
pub fn check_queue(queue: &QueueEntry, meta: &MetaView, now_ms: u64) -> Result<(), Denied> {
    if meta.takes_jobs(queue, now_ms) {
        return Ok(());
    }
    let reason = match queue.queue.reason.as_str() {
        _ if queue.is_pool() => "all queues in this pool are offline or draining",
        "" if queue.queue.state == QueueState::Offline => "it is offline",
        "" => "it is draining",
        reason => reason,
    };
    let text = format!("queue {} is not accepting jobs at the moment: {reason}", queue.name);
    let fault = Fault { retry_after_ms: CLOSED_RETRY_MS, ..Fault::new(Code::Unavailable, text) };
    Err(Denied { check: Check::Queue, fault })
}

/// What a submission with the default priority gets. Clients fill that in, so it gives way to a lower maximum.
pub fn default_priority(who: &Principal, meta: &MetaView, owner: &str, group: &str) -> i32 {
    match check_priority(who, meta, owner, group, PRIORITY_DEFAULT) {
        Ok(()) => PRIORITY_DEFAULT,
        Err(_) => max_priority(meta, owner, group),
    }
}

/// The highest priority of a user's jobs in a group.
pub fn max_priority(meta: &MetaView, user: &str, group: &str) -> i32 {
    let of = |name: &str| i32::try_from(meta.user(name).max_priority).unwrap_or(PRIORITY_MAX);
    let own = Some(of(user)).filter(|most| *most > 0).unwrap_or(PRIORITY_DEFAULT);
    if group.is_empty() { own } else { own.max(of(&Subject::Group(group).key())) }
}
