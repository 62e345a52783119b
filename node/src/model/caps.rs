//! Caps on running jobs, and how shards divide them: see [`crate::shards::group::quotas`].

use moso_proto::object::LIMIT;
use moso_queue::ClassKey;
use moso_queue::meta::MetaView;
use serde::{Deserialize, Serialize};

/// What a cap limits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Capped {
    Queue(u32),
    /// A user, or a [limit](LIMIT) that jobs share.
    User(String),
    /// A limit that jobs share, applied to the jobs that start within a minute.
    Starts(String),
}

impl Capped {
    /// The caps that jobs of a class count towards if they run in this queue.
    pub fn of(queue: u32, class: &ClassKey, meta: &MetaView) -> Vec<(Capped, u64)> {
        let shared = class.tags.iter().filter(|tag| tag.starts_with(LIMIT));
        let starts = shared.clone().map(|name| Capped::Starts(name.to_string()));
        let names = [&class.owner].into_iter().chain(shared).map(|name| Capped::User(name.to_string())).chain(starts);
        let with_cap = |capped: Capped| {
            let cap = capped.cap(meta);
            (cap > 0).then_some((capped, cap))
        };
        [Capped::Queue(queue)].into_iter().chain(names).filter_map(with_cap).collect()
    }

    /// 0: there is no cap.
    pub fn cap(&self, meta: &MetaView) -> u64 {
        match self {
            Capped::Queue(id) => meta.queue_by_id(*id).map_or(0, |queue| queue.queue.max_running),
            Capped::User(name) if name.starts_with(LIMIT) => meta.limit(name),
            Capped::User(name) => meta.user(name).max_running,
            Capped::Starts(name) => meta.starts_per_min(name),
        }
    }

    /// Whether jobs of this class count towards the cap.
    pub fn counts(&self, class: &ClassKey) -> bool {
        match self {
            Capped::Queue(id) => class.queue == *id,
            Capped::User(name) | Capped::Starts(name) if name.starts_with(LIMIT) => {
                class.tags.iter().any(|tag| **tag == **name)
            }
            Capped::User(name) | Capped::Starts(name) => *class.owner == **name,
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

/// A shard's part of a cap on running jobs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ShardQuota {
    /// The quota, which is at least the number of leased jobs.
    pub size: u64,
    pub free: u64,
}
