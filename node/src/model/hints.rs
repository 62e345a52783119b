//! Unsolicited messages between nodes: which shards have work, how much is running, and who is connected.

use moso_proto::health::NodeHealth;
use moso_proto::view::NodeView;
use moso_queue::dispatch::Place;
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::dispatch::health::Mark;
use moso_queue::dispatch::hints::QueueHint;
use moso_queue::dispatch::usage::Usage;
use serde::{Deserialize, Serialize};

/// A shard led by the sender.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ShardHint {
    pub status: ShardStatus,
    pub queues: Vec<QueueHint>,
}

/// A message to a worker whose session may be connected to the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerSignal {
    pub session: u64,
    pub job: u64,
    pub attempt: u32,
    /// The lease has ended already. Otherwise the worker must kill the job.
    pub gone: bool,
}

/// What a node has seen of queues and machines.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PlacesSeen {
    /// Who has asked it for work, and how long ago, ms.
    pub askers: Vec<(Place, WorkerOffer, u64)>,
    pub suspects: Vec<(Place, Mark)>,
}

/// A full report.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeHints {
    /// Shards led by the sender.
    pub shards: Vec<ShardHint>,
    /// Usage in the shards led by the sender.
    pub usage: Option<Usage>,
    /// The sender's own figures: [`Figures`] in JSON. Absent in most reports.
    pub node: Option<String>,
    /// The sender should lead nothing: it is stopping, or its disk is full or hangs.
    pub draining: bool,
    /// Unix time according to the sender's system clock, ms.
    pub system_ms: u64,
}

/// What a node reports of itself.
#[derive(Serialize)]
pub struct Figures {
    #[serde(flatten)]
    pub view: NodeView,
    pub health: NodeHealth,
    /// By owner: the size of the payloads of unsuccessful jobs in the shards that the node leads. Small ones are left out.
    pub failed_bytes: Vec<(String, u64)>,
}

/// The part of [`Figures`] on which other nodes base their decisions. The rest is only displayed.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    pub sessions: u64,
    pub disk_low: bool,
    pub damaged_replicas: Vec<u16>,
    pub failed_bytes: Vec<(String, u64)>,
    pub health: NodeHealth,
}

impl From<Figures> for Vitals {
    fn from(Figures { view, mut health, failed_bytes }: Figures) -> Self {
        // This varies from one reading to the next, and nodes compare their clocks by `NodeHints::system_ms`.
        health.clock_off_ms = None;
        health.disk_usage = None;
        Vitals {
            sessions: view.sessions,
            disk_low: view.disk_low,
            damaged_replicas: view.damaged_replicas,
            failed_bytes,
            health,
        }
    }
}

impl NodeHints {
    pub fn node_health(&self) -> Option<NodeHealth> {
        #[derive(Deserialize)]
        struct Reported {
            health: NodeHealth,
        }
        serde_json::from_str::<Reported>(self.node.as_deref()?).ok().map(|reported| reported.health)
    }

    pub fn node_view(&self) -> Option<NodeView> {
        serde_json::from_str(self.node.as_deref()?).ok()
    }
}

/// Figures of a shard for the cluster view.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct ShardStatus {
    pub shard: u16,
    pub term: u64,
    pub commit: u64,
    pub applied: u64,
    /// Number of entries by which the slowest replica lags.
    pub lag: u64,
    /// Index up to which every replica may truncate its log.
    pub matched: u64,
    /// Latest version of the shard table for which the shard had the replicas it should have.
    pub settled: u64,
    pub live: u64,
    pub ready: u64,
    pub leased: u64,
    /// Jobs that have ended since the shard was created.
    pub ended: u64,
    /// Classes that have live jobs or tasks.
    pub classes: u32,
    /// Memory used by the shard's jobs.
    pub job_bytes: u64,
}
