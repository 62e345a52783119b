//! Carries out retries and amendments on behalf of one caller.

mod amend;
mod retry;

use super::{Host, TaskSummary};
use crate::Fault;
use crate::leader::admission::{Facts, Rejection};
use crate::leader::retry::Priorities;
use crate::leader::rights::Principal;
use crate::leader::rights::start::{Check, Denied, Start};
use crate::meta::MetaView;
use moso_proto::Code;

pub struct Control<'a, H> {
    pub host: &'a H,
    pub who: &'a Principal,
}

/// Which of their own values jobs retain when they run again or are changed.
#[derive(Clone, Copy)]
struct Retained {
    priority: bool,
    share: bool,
}

impl<H: Host> Control<'_, H> {
    /// Refuses a caller who may not change this task at all.
    pub fn check_owner(&self, task: &TaskSummary) -> Result<(), Fault> {
        if task.ownership.permits(self.who) {
            return Ok(());
        }
        self.host.count_rejection(self.who, "jobs of others");
        let (user, id, owner) = (&self.who.user, task.id, &task.ownership.owner);
        Err(Fault::new(Code::Forbidden, format!("user {user} may not change task {id}: it belongs to {owner}")))
    }

    /// Counts a rejection, and returns its error.
    pub fn rejected(&self, rejection: Rejection) -> Fault {
        match rejection {
            Rejection::Unfit(fault) | Rejection::Denied(Denied { check: Check::Queue, fault }) => fault,
            Rejection::Denied(Denied { check, fault }) => {
                self.host.count_rejection(self.who, check.name());
                fault
            }
        }
    }

    fn facts<'b>(&'b self, meta: &'b MetaView) -> Facts<'b> {
        Facts { who: self.who, meta, now_ms: self.host.now_ms() }
    }

    fn check_start(&self, start: Start<'_>) -> Result<(), Fault> {
        start.check(self.who, &self.host.meta(), self.host.now_ms()).map_err(|denied| self.rejected(denied.into()))
    }

    /// Refuses to start jobs that retain a share or a priority to which the caller has no right.
    fn check_retained(&self, start: Start<'_>, jobs: &Priorities, retained: Retained) -> Result<(), Fault> {
        let meta = self.host.meta();
        for (&share, &priority) in &jobs.0 {
            let share = meta.share_by_id(share).filter(|_| retained.share).map(|share| share.name.as_str());
            self.check_start(Start { priority: retained.priority.then_some(priority), share, ..start })?;
        }
        Ok(())
    }
}
