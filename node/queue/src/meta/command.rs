//! Commands in the meta group's log: a version byte, then postcard. New fields require a new version.

use super::{AuditEvent, MetaError};
use moso_proto::object::{Node, ShardTable};
use serde::{Deserialize, Serialize};

/// Version that this program writes.
const VERSION: u8 = 1;

/// A change. Nothing is checked until it is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaCommand {
    /// Creates or replaces an object.
    Put {
        kind: String,
        name: String,
        /// JSON of the object. Unknown fields are refused.
        json: String,
        /// Version that the object must have; 0: it must not exist; `None`: any.
        expected_version: Option<u64>,
        author: String,
    },
    /// Deletes an object. Its history remains.
    Delete {
        kind: String,
        name: String,
        /// Version that the object must have; `None`: any.
        expected_version: Option<u64>,
        author: String,
    },
    /// Like `Found`, but records no level. Only in old logs.
    Bootstrap {
        cluster: String,
        /// Nodes in the order of their numbers.
        nodes: Vec<(u32, Node)>,
        shards: ShardTable,
    },
    /// Changes an object, and records the attempt and its result in the audit log.
    Change {
        event: AuditEvent,
        kind: String,
        name: String,
        /// JSON of the object; `None`: delete it.
        json: Option<String>,
        /// As in `Put` and `Delete`.
        expected_version: Option<u64>,
    },
    /// Records other actions and attempts in the audit log.
    Audit { events: Vec<AuditEvent> },
    /// Adds shards with replicas on these nodes, if the shard table still has this version.
    AddShards { nodes: Vec<Vec<u32>>, version: u64 },
    /// Makes the added shards usable, because all nodes that the cluster had at this version know that many.
    UseShards { shards: u16, version: u64 },
    /// Creates the cluster at a level. Proposed by the first leader. Does nothing if the cluster exists.
    Found {
        cluster: String,
        /// Nodes in the order of their numbers.
        nodes: Vec<(u32, Node)>,
        shards: ShardTable,
        level: u32,
    },
    /// From here on, commands have the meaning of this level ([`moso_proto::level`]).
    Level(u32),
}

impl MetaCommand {
    /// Creates a cluster at this version's level.
    pub fn found(cluster: String, nodes: Vec<(u32, Node)>, shards: ShardTable) -> Self {
        MetaCommand::Found { cluster, nodes, shards, level: moso_proto::level::LEVEL }
    }

    /// The node that this command removes from the cluster, if any.
    pub fn removed_node(&self) -> Option<u32> {
        match self {
            MetaCommand::Delete { kind, name, .. } | MetaCommand::Change { kind, name, json: None, .. } => {
                name.parse().ok().filter(|_| kind == moso_proto::object::kind::NODE)
            }
            _ => None,
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&(VERSION, self)).expect("a command of strings and numbers encodes into memory")
    }

    /// # Errors
    /// [`MetaError::Command`] if a newer version wrote it or it is damaged.
    pub fn decode(bytes: &[u8]) -> Result<Self, MetaError> {
        let error = |text: String| MetaError::Command(text);
        let (&version, rest) = bytes.split_first().ok_or_else(|| error("it is empty".to_owned()))?;
        if version != VERSION {
            return Err(error(format!("it has format version {version}, but only version {VERSION} is supported")));
        }
        let (command, rest) = postcard::take_from_bytes(rest).map_err(|e| error(e.to_string()))?;
        if !rest.is_empty() {
            return Err(error(format!("it has {} unexpected trailing bytes", rest.len())));
        }
        Ok(command)
    }
}
