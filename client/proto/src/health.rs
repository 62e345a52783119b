//! What an operator must know of the nodes before it causes harm: the ends of certificates, and wrong clocks.

use crate::view::Cluster;
use serde::{Deserialize, Serialize};

/// A certificate's end is announced from this long before, ms.
pub const CERTIFICATE_WARNING_MS: u64 = 30 * 24 * 3_600_000;

/// The state of one node. Older nodes report none of it.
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
}

/// The cluster with the health of its nodes. As JSON, it is a [`Cluster`] with further keys.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Status {
    /// Nodes, shards and queues.
    #[serde(flatten)]
    pub cluster: Cluster,
    /// The cluster's time when the node answered, Unix time in ms; `None` from an older node.
    pub time_ms: Option<u64>,
    /// An entry for each node; none from an older node.
    pub health: Vec<NodeHealth>,
    /// Number of shards with which the cluster was created.
    pub founding_shards: u16,
    /// The shards that new tasks should go to; none from an older node.
    pub open_shards: Vec<u16>,
}

impl Status {
    /// Puts the parts together.
    pub fn new(cluster: Cluster, time_ms: u64, health: Vec<NodeHealth>) -> Self {
        Status {
            founding_shards: last_shard(&cluster),
            cluster,
            time_ms: Some(time_ms),
            health,
            open_shards: Vec::new(),
        }
    }

    /// Reads a node's answer.
    ///
    /// # Errors
    /// If it is not the JSON of a cluster.
    pub fn from_json(json: &str) -> serde_json::Result<Self> {
        // In two passes, because serde cannot read maps with numbers as keys through `flatten`.
        #[derive(Deserialize)]
        struct Further {
            time_ms: Option<u64>,
            #[serde(default)]
            health: Vec<NodeHealth>,
            founding_shards: Option<u16>,
            #[serde(default)]
            open_shards: Vec<u16>,
        }
        let Further { time_ms, health, founding_shards, open_shards } = serde_json::from_str(json)?;
        let cluster = serde_json::from_str(json)?;
        let founding_shards = founding_shards.unwrap_or_else(|| last_shard(&cluster));
        Ok(Status { cluster, time_ms, health, founding_shards, open_shards })
    }

    /// The health of a node, with nothing set if it has not reported any.
    pub fn of(&self, node: u32) -> NodeHealth {
        self.health.iter().find(|health| health.node == node).cloned().unwrap_or_default()
    }
}

fn last_shard(cluster: &Cluster) -> u16 {
    cluster.shards.iter().map(|shard| shard.shard).max().unwrap_or(0)
}
