//! Counts what an action has changed, and why it left other jobs alone.

use moso_proto::{ShardId, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::{NOT_OWNER, Principal};
use moso_queue::records::command::ActRefusal;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Why an action does not change a job.
pub const ENDED: &str = "it does not exist or has ended";

#[derive(Default)]
pub struct Tally {
    pub matched: u64,
    pub changed: u64,
    /// A change was repeated, and what its first attempt did is unknown.
    pub interrupted: bool,
    /// Jobs that the caller may not change.
    pub forbidden: u64,
    /// Selected jobs of other users.
    pub foreign: u64,
    pub refused: BTreeMap<Cow<'static, str>, (u64, u64)>,
    /// The first refusal of jobs that the caller may steer, but not start.
    denied: Option<Fault>,
}

impl Tally {
    pub fn refuse(&mut self, reason: &'static str, count: u64, example: u64) {
        self.refused.entry(reason.into()).or_insert((0, example)).0 += count;
    }

    pub fn forbid(&mut self, count: u64, example: u64) {
        self.matched += count;
        self.forbidden += count;
        self.refuse(NOT_OWNER, count, example);
    }

    pub fn deny(&mut self, fault: Fault, count: u64, example: u64) {
        self.matched += count;
        self.refused.entry(fault.message.clone().into()).or_insert((0, example)).0 += count;
        self.denied.get_or_insert(fault);
    }

    /// Makes a call fail that has changed nothing because a start was refused.
    pub fn check(&self) -> Result<(), Fault> {
        self.denied.clone().filter(|_| self.changed == 0).map_or(Ok(()), Err)
    }

    pub fn add(&mut self, shard: u16, changed: u64, refused: Vec<(ActRefusal, u64, u64)>) {
        self.changed += changed;
        for (why, count, example) in refused {
            let reason = match why {
                ActRefusal::Ended => "it has ended",
                ActRefusal::Leased => "it is leased to a worker",
                ActRefusal::NotHeld => "it is neither held nor waiting for a start time, other tasks or scout jobs",
                ActRefusal::Same => "nothing would change",
                ActRefusal::Full => {
                    "its shard has reached the limit on job classes (combinations of queue, share, owner and \
                     requirements)"
                }
            };
            self.refuse(reason, count, ShardId(shard).id(example));
        }
    }

    /// The result for the audit log, which records actions on jobs of other users, and all actions without
    /// authentication.
    pub fn outcome(&self, who: &Principal) -> Option<String> {
        let Tally { matched, changed, foreign, .. } = self;
        match who.is_anyone() {
            true => (*matched > 0).then(|| format!("{changed} of {matched} changed")),
            false => (*foreign > 0).then(|| format!("{changed} of {matched} changed, {foreign} of others")),
        }
    }

    pub fn reply(self) -> v1::ActReply {
        let refused = self.refused.into_iter();
        v1::ActReply {
            // A workflow without live jobs counts as one.
            matched: self.matched.max(self.changed),
            changed: self.changed,
            interrupted: self.interrupted,
            refused: refused
                .map(|(reason, (jobs, example))| v1::ActRefusal { reason: reason.into(), jobs, example })
                .collect(),
        }
    }
}
