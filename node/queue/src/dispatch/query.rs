//! What a node asks of a shard on behalf of a worker, and what the shard reports besides the leases.

use super::caps::Capped;
use super::filter::WorkerOffer;
use super::hints::QueueHint;
use super::reservation::{Passed, ReservationQuery};
use moso_proto::v1::Resources;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A worker's request for jobs from one queue and its pools.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseQuery {
    pub queue: u32,
    /// The maximum number of jobs.
    pub max: u32,
    /// Only jobs of this task.
    pub task: Option<u64>,
    pub session: u64,
    /// The number of the session's request. It wraps around.
    pub request: u32,
    pub worker: Arc<str>,
    pub machine: Arc<str>,
    pub offer: WorkerOffer,
    /// The maximum resources of all leased jobs together.
    pub total: Resources,
    pub probe: Option<Probe>,
    pub selection: Selection,
}

/// Which jobs a queue or machine gets although it is excluded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Probe {
    /// One that loses nothing if it fails there.
    Spare,
    Any,
}

/// The jobs that the node has chosen in one shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Selection {
    /// If there are none, the shard chooses among all its jobs.
    pub turns: Vec<Turn>,
    /// Normally the shard leases nothing if the first turn has no job, because it was chosen for the sake of that turn.
    pub any_turn: bool,
    /// The shard's own choice is limited to jobs above this rank.
    pub above: Option<i32>,
    /// Whether the shard's own choice goes by age rather than by share and priority.
    pub by_age: bool,
    pub reservation: Option<ReservationQuery>,
    /// Caps that are holding back jobs in other shards. Those jobs come first, so this shard must not use the caps.
    pub full: Vec<Capped>,
    /// The shard only fills up a request whose first job comes from another one. It leaves out all jobs that need care:
    /// those under a cap or with counted resources, and any job for a suspect place.
    pub is_filler: bool,
    /// The number of shards that are asked besides this one. They all share the size limit of the reply.
    pub other_shards: u8,
}

/// The part of a worker's request that one shard is to answer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Part {
    pub shard: u16,
    pub max: u32,
    pub total: Resources,
    pub selection: Selection,
}

impl Part {
    pub fn into_query(self, whole: &LeaseQuery) -> LeaseQuery {
        LeaseQuery { max: self.max, total: self.total, selection: self.selection, ..whole.clone() }
    }
}

/// The jobs to take from one class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    pub class: u32,
    pub priority: i32,
    pub jobs: u32,
    /// Tasks with a later due time must wait for their owner's other tasks.
    pub until_ms: u64,
    /// Tasks up to this due time are about to start anyway, and so need not wait. That does not hold under a cap.
    #[serde(default)]
    pub horizon_ms: u64,
}

/// What a shard has found out while it answered a [`LeaseQuery`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    pub passed: Option<Passed>,
    /// Caps that have held back jobs.
    pub full: Vec<Capped>,
    /// The ready jobs that are left in the queue and its pools. `None`: the shard has not looked.
    pub left: Option<Vec<QueueHint>>,
}
