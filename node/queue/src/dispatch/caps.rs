//! Caps on running jobs, and how shards divide them: see [`crate::dispatch::quotas`].

use super::usage::{Usage, gpus};
use crate::ClassKey;
use crate::meta::MetaView;
use moso_proto::object::Subject;
use serde::{Deserialize, Serialize};

/// What a cap limits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Capped {
    Queue(u32),
    /// The jobs of a user or `group:NAME`, or a [limit](Subject::Limit) that jobs share.
    User(String),
    /// A limit that jobs share, applied to the jobs that start within a minute.
    Starts(String),
    /// The cores of a user or `group:NAME`.
    Cores(String),
    /// The same cap, for the jobs of one width that wait for it.
    Waiting(String, Wait),
    /// The same two for GPUs. The width of a job is then its number of GPUs.
    Gpus(String),
    WaitingForGpus(String, Wait),
}

/// Jobs of one width that a cap on cores holds back in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Wait {
    /// Unix ms.
    pub since_ms: u64,
    /// Of each job.
    pub cores: u32,
    /// The quota that other shards do not use was not enough for them.
    pub is_overdue: bool,
}

impl Capped {
    /// The caps that jobs of a class count towards if they run in this queue.
    pub fn of(queue: u32, class: &ClassKey, meta: &MetaView) -> Vec<(Capped, u64)> {
        let required = class.requirements();
        let starts = required.limit_keys().map(|name| Capped::Starts(name.to_string()));
        let names = required.limit_keys().map(|name| Capped::User(name.to_string())).chain(starts);
        let group = meta.group_name(&class.group);
        let of_people = [&*class.owner].into_iter().chain(group.as_deref()).flat_map(|name| {
            let limits = meta.user(name);
            let jobs = (limits.max_running > 0).then(|| Capped::User(name.to_owned()));
            let cores = (limits.max_cores > 0).then(|| Capped::Cores(name.to_owned()));
            let gpus = (limits.max_gpus > 0 && gpus(class) > 0).then(|| Capped::Gpus(name.to_owned()));
            [jobs, cores, gpus].into_iter().flatten()
        });
        let with_cap = |capped: Capped| {
            let cap = capped.cap(meta);
            (cap > 0).then_some((capped, cap))
        };
        [Capped::Queue(queue)].into_iter().chain(of_people).chain(names).filter_map(with_cap).collect()
    }

    /// 0: there is no cap.
    pub fn cap(&self, meta: &MetaView) -> u64 {
        match self {
            Capped::Queue(id) => meta.queue_by_id(*id).map_or(0, |queue| queue.queue.max_running),
            Capped::User(name) if Subject::of_key(name).is_limit() => meta.limit(name),
            Capped::User(name) => meta.user(name).max_running,
            Capped::Starts(name) => meta.starts_per_min(name),
            Capped::Cores(name) | Capped::Waiting(name, _) => meta.user(name).max_cores,
            Capped::Gpus(name) | Capped::WaitingForGpus(name, _) => meta.user(name).max_gpus,
        }
    }

    /// How much of the cap a job of this class takes.
    pub fn cost(&self, class: &ClassKey) -> u64 {
        match self {
            Capped::Cores(_) | Capped::Waiting(..) => class.cores.max(1).into(),
            Capped::Gpus(_) | Capped::WaitingForGpus(..) => gpus(class).into(),
            _ => 1,
        }
    }

    /// How much of a cap of users, groups or a limit is in use. `None`: it is another kind.
    pub fn used(&self, usage: &Usage) -> Option<u64> {
        match self {
            Capped::User(name) => Some(usage.of(name).jobs),
            Capped::Cores(name) => Some(usage.of(name).cores),
            Capped::Gpus(name) => Some(usage.of(name).gpus),
            _ => None,
        }
    }

    /// The cap itself, and how jobs wait for it if it is one on cores or GPUs.
    pub fn split(&self) -> (Capped, Option<Wait>) {
        match self {
            Capped::Waiting(name, wait) => (Capped::Cores(name.clone()), Some(*wait)),
            Capped::WaitingForGpus(name, wait) => (Capped::Gpus(name.clone()), Some(*wait)),
            capped => (capped.clone(), None),
        }
    }

    /// Whether jobs of this class count towards the cap.
    pub fn counts(&self, class: &ClassKey) -> bool {
        match self {
            Capped::Queue(id) => class.queue == *id,
            Capped::User(name) | Capped::Starts(name) if Subject::of_key(name).is_limit() => {
                class.requirements().limit_keys().any(|key| key == name)
            }
            Capped::Waiting(_, wait) | Capped::WaitingForGpus(_, wait) if self.cost(class) != u64::from(wait.cores) => {
                false
            }
            Capped::Gpus(_) if gpus(class) == 0 => false,
            Capped::User(name)
            | Capped::Starts(name)
            | Capped::Cores(name)
            | Capped::Waiting(name, _)
            | Capped::Gpus(name)
            | Capped::WaitingForGpus(name, _) => match Subject::of_key(name) {
                Subject::Group(group) => *class.group == *group,
                _ => *class.owner == **name,
            },
        }
    }
}

/// When a quota collection began, Unix ms, and the node that runs it.
pub type Ticket = (u64, u32);

/// Asks a shard to give up unused quota, or sets its new quota.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QuotaCall {
    pub capped: Capped,
    pub cap: u64,
    pub ticket: Ticket,
    /// The shard's new quota, in the last step. Otherwise the shard gives up half of its unused quota.
    pub size: Option<u64>,
}

impl QuotaCall {
    /// The last step of a collection, which gives the collecting shard all that the other shards have not kept.
    pub fn granting_rest(self, others: impl IntoIterator<Item = ShardQuota>) -> Self {
        QuotaCall { size: Some(others.into_iter().fold(self.cap, |left, kept| left.saturating_sub(kept.size))), ..self }
    }
}

/// A shard's part of a cap on running jobs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ShardQuota {
    /// The quota, which is at least what leased jobs use, with the cores that are kept for jobs that wait.
    pub size: u64,
    pub free: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::example::view;

    #[test]
    fn a_job_counts_for_its_owner_and_its_group() {
        let meta = view(1, &[("user", "*", r#"{"max_cores":8}"#), ("user", "group:*", r#"{"max_running":3}"#)]);
        let class = |group: &str| ClassKey { owner: "ann".into(), group: group.into(), cores: 4, ..Default::default() };
        let (cores, jobs) = (Capped::Cores("ann".into()), Capped::User("group:higgs".into()));
        assert_eq!(Capped::of(1, &class("higgs"), &meta), [(cores.clone(), 8), (jobs.clone(), 3)]);
        assert_eq!(Capped::of(1, &class(""), &meta), [(cores.clone(), 8)]);
        assert!(jobs.counts(&class("higgs")) && !jobs.counts(&class("top")));
        assert_eq!((cores.cost(&class("")), jobs.cost(&class(""))), (4, 1));
    }
}
