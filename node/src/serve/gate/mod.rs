//! Protects the node from overload: limits for connections, calls and their memory.
//!
//! ```text
//! limiter.rs     limits connections, in total and per address
//! connection.rs  closes silent, idle and slow connections
//! kind.rs        decides which calls are admitted at which load
//! call.rs        limits the time and memory of a call
//! direct.rs      the same for a worker's session without HTTP/2
//! framing.rs     finds the messages in a call's body
//! pace.rs        backpressure: connections take turns while the node is overloaded
//! memory.rs      limits the memory of all calls
//! refusals.rs    counts refusals, and says when to retry
//! http.rs        the HTTP/1 server of the pages and of PanDA's API
//! ```
//!
//! Under overload, submissions are refused first, then leases, then reads. Heartbeats and results of running jobs come
//! last.

pub mod call;
pub mod connection;
pub mod direct;
mod framing;
pub mod http;
pub mod incoming;
mod kind;
pub mod limiter;
pub mod memory;
pub mod pace;
pub mod refusals;

pub use memory::{Held, Memory};
pub use refusals::Reason;

use crate::config::Config;
use crate::serve::status::busy;
use moso_base::limits::{
    BASE_BYTES, CONNECTION_BYTES, HELD_BODY_BYTES, LIST_RESERVE_BYTES, SUBMISSIONS_MAX, UNWRITTEN_BYTES,
};
use moso_queue::Fault;
use pace::Pace;
use refusals::Refusals;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// For each kind of call, the maximum percentage of the memory for calls that may be in use if it is to be admitted.
pub mod share {
    /// Lowest, so that lists that nobody reads do not keep others from submitting. Above it, lists use a reserve.
    pub const LISTS: usize = 35;
    pub const SUBMISSIONS: usize = 50;
    /// Bodies of leased jobs.
    pub const LEASES: usize = 70;
    pub const READS: usize = 85;
    /// Heartbeats and results of running jobs.
    pub const RUNNING: usize = 100;
}

/// Limits that all connections and calls of a node share.
pub struct Gate {
    pub memory: Memory,
    /// For a few lists at a time while `memory` admits none. It is separate so that they take nothing from other calls.
    reserve: Memory,
    pub pace: Pace,
    pub refusals: Refusals,
    submissions: Arc<Semaphore>,
}

impl Gate {
    /// `memory_bytes`: for calls and their replies.
    pub fn new(memory_bytes: usize) -> Arc<Gate> {
        Arc::new(Gate {
            memory: Memory::new(memory_bytes),
            reserve: Memory::new(LIST_RESERVE_BYTES),
            pace: Pace::default(),
            refusals: Refusals::default(),
            submissions: Arc::new(Semaphore::new(SUBMISSIONS_MAX)),
        })
    }

    pub fn in_use_bytes(&self) -> u64 {
        self.memory.in_use_bytes() + self.reserve.in_use_bytes()
    }

    /// Admits a submission, unless too many are in progress.
    pub fn submission(&self) -> Result<OwnedSemaphorePermit, Fault> {
        self.submissions.clone().try_acquire_owned().map_err(|_| self.refuse(Reason::Submissions))
    }

    /// Whether a submission would be admitted now.
    fn takes_submissions(&self) -> bool {
        self.submissions.available_permits() > 0
    }

    /// Reserves memory for a call, unless more than `percent` of all would then be in use.
    pub fn hold(&self, bytes: usize, percent: usize) -> Result<Held, Fault> {
        self.memory.try_take(bytes, percent).ok_or_else(|| self.refuse(Reason::Memory))
    }

    /// Counts a refusal, and makes the fault for the caller.
    pub fn refuse(&self, reason: Reason) -> Fault {
        self.refusals.count(reason);
        busy(reason.text(), self.refusals.retry_after_ms())
    }
}

/// The memory that a node with this configuration may use, apart from the jobs themselves, bytes. The metric
/// `moso_memory_limit_bytes` shows it.
pub fn memory_limit_bytes(config: &Config) -> u64 {
    let mib = config.state_memory_mib + config.block_cache_mib + config.api_memory_mib;
    let connections = (config.api_connections + config.http_connections) * CONNECTION_BYTES;
    // One write is in progress while the next gathers.
    let unwritten = config.reactors * (2 * UNWRITTEN_BYTES + HELD_BODY_BYTES);
    ((mib << 20) + connections + unwritten + LIST_RESERVE_BYTES + BASE_BYTES) as u64
}
