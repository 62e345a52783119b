//! The health of a cluster: its nodes, their links and replicas, and the moves in progress.

use crate::view::Cluster;
use serde::{Deserialize, Serialize};

/// The exit status of a node that cannot start because another program listens on one of its ports.
pub const EXIT_PORT_TAKEN: u8 = 4;

/// A certificate's end is announced from this long before, ms.
pub const CERTIFICATE_WARNING_MS: u64 = 30 * 24 * 3_600_000;

/// The state of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeHealth {
    /// Number of the node.
    pub node: u32,
    /// End of its certificate, Unix time in ms; `None` without TLS.
    pub certificate_end_ms: Option<u64>,
    /// End of the certificate of the authority that signed it.
    pub authority_end_ms: Option<u64>,
    /// How far its machine's clock is ahead of the cluster's time, ms.
    pub clock_off_ms: Option<i64>,
    /// Whether an operator has ordered its replicas to other nodes.
    pub draining: bool,
    /// Whether it has ended jobs that it cannot write to the history.
    pub history_fails: bool,
    /// The nodes that it hears, but cannot connect to.
    pub unreached: Vec<u32>,
    /// The number of shards whose leader it does not know or cannot connect to.
    pub unreached_shards: u32,
    /// Number of its threads that own shards.
    pub reactors: u32,
    /// Number of shards that it knows, also after a restart.
    pub shards: u16,
    /// The names of its background tasks that have failed, and have not yet recovered.
    pub failing_tasks: Vec<String>,
    /// Why it is not ready.
    pub not_ready: Option<String>,
    /// Whether its data directory has the objects of a cluster.
    pub knows_cluster: Option<bool>,
    /// The nodes to which it has no connection.
    pub disconnected: Vec<u32>,
    /// The shards among its damaged replicas that still have their log and their vote. Shard 0 is the meta group.
    pub unreadable_replicas: Vec<u16>,
    /// The shards whose replica has lost acknowledged entries, and does not vote until it has caught up.
    pub stale_replicas: Vec<u16>,
    /// The damage that its scrub has found in its Raft log.
    pub log_damage: Option<String>,
    /// The moves of the shards that it leads.
    pub moves: Vec<Move>,
    /// What it refuses for lack of disk space.
    pub disk: DiskShortage,
    /// What uses its disk.
    pub disk_usage: Option<DiskUsage>,
    /// The shards that it leads, and whose replicas are all current. `None` until it has reported.
    pub replicated_shards: Option<Vec<u16>>,
    /// The other shards that it leads.
    pub degraded_shards: Vec<DegradedShard>,
    /// The number of job bodies that it cannot read, and is fetching from other replicas.
    pub damaged_bodies: u32,
    /// The number of damaged bodies for which it has found no sound copy since it started.
    pub lost_bodies: u32,
    /// Whether `moso-node --check-config` would find a mistake in its present files.
    pub config_fails: bool,
    /// Whether it is too short of CPU to serve its workers.
    pub is_starved: bool,
    /// The average duration of its log writes in the best of the last ten seconds, ms; 0 if it has written little.
    pub write_best_ms: u64,
    /// The same in the worst of the last ten seconds in which it wrote. Both are rounded down to 50 ms.
    pub write_worst_ms: u64,
    /// Whether its log writes have been slow throughout these seconds.
    pub is_disk_slow: bool,
    /// Whether it is shutting down.
    pub is_stopping: bool,
}

/// What a node refuses for lack of disk space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DiskShortage {
    /// The disk is too small for more of the cluster's data, so the node's shards refuse submissions.
    pub is_outgrown: bool,
    /// There is no room for the outputs of further jobs.
    pub refuses_leases: bool,
    /// For how long the node has taken no log entries.
    pub exhausted_s: Option<u64>,
    /// The shards whose snapshot it has no room for.
    pub crowded_shards: Vec<u16>,
}

/// The sizes of the parts of a node's data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DiskUsage {
    /// The size of the file system.
    pub size_bytes: u64,
    /// Jobs that have not ended, and uploaded files.
    pub live_bytes: u64,
    /// Ended jobs, including their kept payloads.
    pub ended_bytes: u64,
    /// The Raft log without the bodies of jobs.
    pub log_bytes: u64,
    /// Snapshots that are being received, damaged replicas, and the reserve.
    pub other_bytes: u64,
    /// Submissions stop when less than this is free.
    pub headroom_bytes: u64,
    /// The time until then at the present rate; `None` if the disk is not filling up.
    pub full_in_s: Option<u64>,
}

/// A shard with a replica that is unreachable, damaged or behind, or whose replicas are changing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DegradedShard {
    /// The shard's number.
    pub shard: u16,
    /// The node of each voter, and whether that replica is current. During a change, there are two such sets.
    pub voters: Vec<Vec<(u32, bool)>>,
    /// The reachable nodes whose replicas lack entries, and for how many seconds.
    pub behind: Vec<(u32, u64)>,
}

/// A shard whose replicas are changing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Move {
    /// The shard's number.
    pub shard: u16,
    /// The nodes whose replicas will be deleted.
    pub from: Vec<u32>,
    /// The nodes whose new replicas do not vote yet. Empty if the shard's leader has not reported.
    pub to: Vec<u32>,
    /// How long the nodes have known of the move. It starts again from zero if they restart.
    pub age_s: u64,
    /// What the move waits for.
    pub waits_for: String,
    /// Whether it cannot continue until a node returns or an operator acts.
    pub is_stuck: bool,
}

/// A user whose unsuccessful jobs have filled most of [their quota](crate::setting::USER_FAILED_MIB).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct FailedPayloads {
    /// The owner of the jobs.
    pub owner: String,
    /// The size of their payloads.
    pub bytes: u64,
    /// The size from which the owner's submissions are refused.
    pub limit_bytes: u64,
}

/// The cluster with the health of its nodes. As JSON, it is a [`Cluster`] with further keys.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Status {
    /// Nodes, shards and queues.
    #[serde(flatten)]
    pub cluster: Cluster,
    /// The cluster's time when the node answered, Unix time in ms.
    pub time_ms: u64,
    /// An entry for each node.
    pub health: Vec<NodeHealth>,
    /// Number of shards with which the cluster was created.
    pub founding_shards: u16,
    /// The shards that new tasks should go to. Homes that are full or have lost their majority are replaced by other shards.
    pub homes: crate::homes::Homes,
    /// The shards whose replicas are changing.
    pub moves: Vec<Move>,
    /// When `moso backup create` last succeeded, Unix time in ms.
    pub last_backup_ms: Option<u64>,
    /// The users who are near their quota or over it.
    pub failed_payloads: Vec<FailedPayloads>,
}

impl Status {
    /// Puts the parts together.
    pub fn new(cluster: Cluster, time_ms: u64, health: Vec<NodeHealth>) -> Self {
        Status { founding_shards: last_shard(&cluster), cluster, time_ms, health, ..Status::default() }
    }

    /// Reads a node's answer.
    ///
    /// # Errors
    /// If it is not the JSON of a cluster.
    pub fn from_json(json: &str) -> serde_json::Result<Self> {
        // In two passes, because serde cannot read maps with numbers as keys through `flatten`.
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Further {
            time_ms: u64,
            health: Vec<NodeHealth>,
            founding_shards: u16,
            homes: crate::homes::Homes,
            moves: Vec<Move>,
            last_backup_ms: Option<u64>,
            failed_payloads: Vec<FailedPayloads>,
        }
        let Further { time_ms, health, founding_shards, homes, moves, last_backup_ms, failed_payloads } =
            serde_json::from_str(json)?;
        let cluster = serde_json::from_str(json)?;
        Ok(Status { cluster, time_ms, health, founding_shards, homes, moves, last_backup_ms, failed_payloads })
    }

    /// The health of a node, with nothing set if it has not reported any.
    pub fn of(&self, node: u32) -> NodeHealth {
        self.health.iter().find(|health| health.node == node).cloned().unwrap_or_default()
    }
}

fn last_shard(cluster: &Cluster) -> u16 {
    cluster.shards.iter().map(|shard| shard.shard).max().unwrap_or(0)
}
