//! Decides which nodes receive which [hints](super::hints), so that the number of frames that a node sends does not grow
//! with the cluster.
//!
//! Full reports go to a few peers at a time, in a [`Rotation`]. The [`Announcer`] sends new work to the peers that are
//! most likely to take it. In a small cluster, every hint goes to every peer.

mod announcer;
mod damper;
mod head_start;
mod repeats;
#[cfg(test)]
mod tests;

pub use announcer::{Announcer, Source};
pub use damper::Damper;
pub use head_start::Service;
pub use repeats::Repeats;

/// Interval between a node's full reports, ms.
pub const REPORT_INTERVAL_MS: u64 = 100;
/// The number of peers that receive a hint at a time. It covers a cluster of four nodes.
const FANOUT: usize = 3;
/// Every peer receives a report within this time, ms, even if that takes a larger fanout. Reports also carry clocks,
/// health and the index up to which logs may be truncated, and nodes must ping each other about this often anyway.
pub const CYCLE_MS_MAX: u64 = 1_800;

/// Whether a node with this many peers chooses among them.
pub fn is_targeted(peers: usize) -> bool {
    peers > FANOUT
}

/// The time in which a busy node reports to all of its peers, ms.
pub fn cycle_ms(peers: usize) -> u64 {
    let intervals = if is_targeted(peers) { peers.div_ceil(FANOUT) } else { 1 };
    (intervals as u64 * REPORT_INTERVAL_MS).min(CYCLE_MS_MAX)
}

/// Whose turn it is to receive a full report.
pub struct Rotation {
    /// The peer that had the last turn.
    last: u32,
    last_ms: u64,
    /// The number of peers that lack the latest report.
    behind: usize,
}

impl Rotation {
    /// Each node begins with its successor, so that the nodes do not all report to the same peers at once.
    pub fn new(node: u32) -> Self {
        Rotation { last: node, last_ms: 0, behind: 0 }
    }

    /// The recipients of the current report, among the sorted `peers`. `is_new` means that it differs from the last one.
    pub fn turn(&mut self, peers: &[u32], is_new: bool, now_ms: u64) -> Vec<u32> {
        self.behind = if is_new { peers.len() } else { self.behind.min(peers.len()) };
        // A node that reports less often, because it is overloaded for example, makes up for the turns that it missed.
        let passed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.last_ms, now_ms));
        let intervals = ((passed_ms + REPORT_INTERVAL_MS / 2) / REPORT_INTERVAL_MS).max(1);
        let due = (peers.len() as u64 * intervals * REPORT_INTERVAL_MS).div_ceil(cycle_ms(peers.len()));
        let (before, after) = peers.split_at(peers.partition_point(|&peer| peer <= self.last));
        let to: Vec<u32> = after.iter().chain(before).copied().take(self.behind.min(due as usize)).collect();
        self.behind -= to.len();
        self.last = to.last().copied().unwrap_or(self.last);
        to
    }

    /// Records that all peers have received the current report out of turn.
    pub fn sent_to_all(&mut self, now_ms: u64) {
        (self.behind, self.last_ms) = (0, now_ms);
    }
}
