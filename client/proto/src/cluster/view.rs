//! The cluster as shown by `moso cluster` and HTTP `/v1/cluster`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Cluster {
    /// Name of the cluster.
    pub cluster: String,
    /// The cluster's feature level.
    #[serde(default)]
    pub feature_level: u32,
    /// The node that answered.
    pub node: u32,
    /// All nodes.
    pub nodes: Vec<NodeView>,
    /// All shards, beginning with the meta group (0).
    pub shards: Vec<ShardView>,
    /// All queues, with counts of all shards.
    pub queues: Vec<QueueView>,
    /// Limits that jobs share, such as the seats of a licence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<LimitView>,
    /// Calls that failed authentication or lacked rights, since each node's start. The most frequent ones of each node.
    #[serde(default)]
    pub rejected: Vec<Rejected>,
    /// Folder in which the node that answered keeps the history of ended jobs; empty: it keeps none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub history: String,
}

/// A limit that jobs share.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LimitView {
    /// Its name.
    pub name: String,
    /// Jobs that use it.
    pub running: u64,
    /// Most jobs that may use it at once.
    pub max_running: u64,
}

/// One node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeView {
    /// Number of the node.
    pub id: u32,
    /// gRPC address.
    pub api: String,
    /// HTTP address.
    pub http: String,
    /// Whether it was heard from within the last 3 s.
    pub up: bool,
    /// Version of the program.
    pub version: String,
    /// Number of shards that it leads.
    pub leaders: u32,
    /// Number of its replicas.
    pub replicas: u32,
    /// Resident memory, bytes.
    pub rss_bytes: u64,
    /// CPU time since the start, user and system, µs.
    pub cpu_us: u64,
    /// Bytes written to disk since the start, according to the kernel.
    pub written_bytes: u64,
    /// Syncs of the Raft log since the start.
    #[serde(default)]
    pub log_syncs: u64,
    /// Writes of a shard's changes to its store since the start.
    #[serde(default)]
    pub state_writes: u64,
    /// Frames received from other nodes since the start.
    #[serde(default)]
    pub peer_frames: u64,
    /// Free space on the data folder's disk, bytes.
    pub disk_free_bytes: u64,
    /// Worker sessions connected here.
    pub sessions: u64,
    /// Heartbeats since the start, one for each job.
    pub heartbeats: u64,
    /// Results refused since the start, because they were late or from another session.
    pub refused: u64,
    /// Estimated memory of live jobs, tasks and indexes, bytes.
    pub job_bytes: u64,
    /// Whether its disk is nearly full or full, so that it refuses submissions and leads only if no other node can.
    #[serde(default)]
    pub disk_low: bool,
    /// Whether its disk hangs, so that it leads only if no other node can.
    #[serde(default)]
    pub disk_stuck: bool,
    /// Shards whose replica on this node is damaged and must be replaced.
    #[serde(default)]
    pub damaged_replicas: Vec<u16>,
    /// Time since the start, s.
    pub uptime_s: u64,
    /// Ready jobs in the shards that it leads, by the number of their queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<BTreeMap<u32, u64>>,
}

/// Calls that were rejected because of their caller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejected {
    /// The node that was called.
    pub node: u32,
    /// The reason.
    pub reason: String,
    /// The caller's name; empty if unknown.
    pub user: String,
    /// Number of calls.
    pub count: u64,
}

/// One shard.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ShardView {
    /// Number of the shard.
    pub shard: u16,
    /// Nodes with a replica.
    pub replicas: Vec<u32>,
    /// The leader; 0: unknown.
    pub leader: u32,
    /// Raft term.
    pub term: u64,
    /// Committed index.
    pub commit: u64,
    /// Index applied by the leader, or else by the answering node.
    pub applied: u64,
    /// Number of entries that the slowest replica lacks.
    pub lag: u64,
    /// Live jobs.
    pub live: u64,
    /// Jobs ready to be leased.
    pub ready: u64,
    /// Leased jobs.
    pub leased: u64,
    /// Jobs that have ended since the cluster was created.
    pub ended: u64,
}

/// One queue.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct QueueView {
    /// Name of the queue.
    pub queue: String,
    /// Ready jobs, including those that a limit holds back.
    pub ready: u64,
    /// Leased jobs.
    pub leased: u64,
    /// Lease requests that wait for work.
    pub waiting_workers: u64,
}
