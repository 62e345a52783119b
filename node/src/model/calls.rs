//! Heartbeats between nodes.

use moso_queue::records::job::{Used, WorkDone};
use serde::{Deserialize, Serialize};

/// Heartbeats of a session for one shard.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct HeartbeatCall {
    pub session: u64,
    pub beats: Vec<(u64, u32, u8)>,
    /// The session holds only the jobs in `beats` from its requests up to this one. The number wraps around.
    pub settled: Option<u32>,
    /// Resource usage of jobs in `beats`, as reported by their worker.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub measured: Vec<(u64, u32, Used)>,
    /// What holds up jobs in `beats`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<(u64, u32, String)>,
    /// The address of the log of a pilot's job, which is the only one in `measured`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub log_url: String,
    /// The progress of jobs in `beats`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub work_done: Vec<(u64, u32, WorkDone)>,
}

/// Heartbeats of a session for the shards that one node leads. The reply has an answer for each, in the same order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct HeartbeatBatch {
    pub shards: Vec<(u16, HeartbeatCall)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeartbeatAnswer {
    /// Jobs that the session no longer holds.
    pub lost: Vec<u64>,
    /// Jobs to be killed, with their attempts.
    pub kill: Vec<(u64, u32)>,
    /// Whether [`HeartbeatCall::settled`] was processed.
    pub settled: bool,
}
