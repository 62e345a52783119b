//! What happens to a queue's running jobs when their workers are cut off from the cluster.

use serde::{Deserialize, Serialize};

/// An operator's decisions for one queue. The object is named after the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Outages {
    /// Recent, current and future downtimes; at most 32. They may overlap.
    pub downtimes: Vec<Downtime>,
    /// Whether two attempts of a job may run at once, so that a worker that is cut off need not suspend it.
    pub allow_overlap: bool,
}

/// A period in which the leases of a queue's silent workers do not expire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Downtime {
    /// When it begins, Unix ms.
    pub from_ms: u64,
    /// When it ends, Unix ms. Workers then have one lease duration to report.
    pub until_ms: u64,
    /// Why, for people.
    #[serde(default)]
    pub reason: String,
}

impl Downtime {
    /// A downtime between two Unix times in ms.
    pub fn new(from_ms: u64, until_ms: u64, reason: impl Into<String>) -> Self {
        Downtime { from_ms, until_ms, reason: reason.into() }
    }
}
