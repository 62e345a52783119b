//! Holds back reports that would change nothing at their recipient.
//!
//! A busy node's counters and log indexes differ in every report, but no decision waits for them. A peer that knows
//! everything else therefore skips its turn in the [`Rotation`](super::Rotation), and receives a report only as often as
//! in an idle cluster.

use super::REPORT_INTERVAL_MS;
use std::collections::BTreeMap;

/// The digest and the time of the last report to each peer. A digest covers all that the peer acts on.
#[derive(Default)]
pub struct Repeats(BTreeMap<u32, (u64, u64)>);

impl Repeats {
    /// The peers whose `turn` it is and to which the report is new, and those that have had none for `every_ms`.
    pub fn recipients(&self, peers: &[u32], turn: &[u32], digest: u64, every_ms: u64, now_ms: u64) -> Vec<u32> {
        let needs_report = |peer: &u32| {
            self.0.get(peer).is_none_or(|&(known, sent_ms)| {
                now_ms + REPORT_INTERVAL_MS / 2 >= sent_ms + every_ms || known != digest && turn.contains(peer)
            })
        };
        peers.iter().copied().filter(needs_report).collect()
    }

    pub fn sent(&mut self, to: &[u32], digest: u64, now_ms: u64) {
        self.0.extend(to.iter().map(|&peer| (peer, (digest, now_ms))));
    }
}
