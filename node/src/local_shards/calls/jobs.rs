//! Calls that read single jobs, or find the jobs for an action.

use bytes::Bytes;
use moso_queue::leader::select::{Filter, Right, Starter};
use moso_queue::records::rows::batch::Key;
use serde::{Deserialize, Serialize};
use std::ops::Range;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetJob {
    pub seq: u64,
    /// Whether the reply includes the body.
    pub body: bool,
}

/// Waits until some of these jobs have ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Awaited {
    pub jobs: Vec<Range<u64>>,
    pub wait_ms: u32,
    /// The jobs must be this user's. `None`: the caller may read all.
    pub owner: Option<String>,
}

/// Finds live jobs to act on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindTargets {
    pub filter: Filter,
    pub from: u64,
    pub limit: usize,
}

/// Like [`FindTargets`], but only jobs that the caller may act on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindPermitted {
    pub filter: Filter,
    pub right: Right,
    pub from: u64,
    pub limit: usize,
}

/// Like [`FindPermitted`], for actions that start jobs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindStartable {
    pub filter: Filter,
    pub starter: Starter,
    pub from: u64,
    pub limit: usize,
}

/// A dry run of an action.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WouldAct {
    /// An encoded `Command::Act`.
    pub command: Bytes,
}

/// Reads what is known about each of these workers of batch systems.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetBatchWorkers {
    pub names: Vec<String>,
}

/// A worker's last report, and the jobs and attempts that it has taken.
pub type StoredWorker = (Option<Bytes>, Vec<(u64, u32)>);

/// Writes the rows about batch jobs that differ from the stored ones.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PutBatchRows {
    pub rows: Vec<(Key, Bytes)>,
}

/// Finds the ids of the jobs with this worker or batch id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindByBatchJob {
    pub name: String,
}

/// Finds the jobs that wait for the time of their next attempt.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindBackingOff {
    pub filter: Filter,
    pub from: u64,
    pub limit: usize,
}
