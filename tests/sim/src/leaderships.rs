//! Which nodes have led a shard, and for how long they were awake.

use std::collections::BTreeMap;

/// A leader that serves requests.
#[derive(Clone, Copy, Debug)]
pub struct Serving {
    pub node: usize,
    /// When it started to serve, in the node's waking time.
    pub awake_ms: u64,
}

/// Current and former leaders.
pub struct Leaderships {
    /// Leaders that served requests, by shard and term.
    pub serving: BTreeMap<(u16, u64), Serving>,
    /// Total time that each node was paused, short pauses aside.
    pub paused_ms: Vec<u64>,
}

impl Leaderships {
    /// True time minus the node's pauses.
    pub fn awake_ms(&self, node: usize, now_ms: u64) -> u64 {
        now_ms - self.paused_ms[node]
    }
}
