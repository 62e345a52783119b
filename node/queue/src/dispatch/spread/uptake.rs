//! Decides whether new work can wait for the next full report.
//!
//! A busy node's own workers take a new job before another node could ask for it. Announcing the job would cost a frame
//! to each peer, a second one when it is gone, and often a lease call that finds nothing.

/// Leases are counted in windows of this length, ms.
const WINDOW_MS: u64 = 200;
/// Minimum leases in a window of a busy queue. At lower rates, announcements cost too little to matter.
const BUSY_LEASES: u64 = 16;
/// While workers wait at other nodes, work is held back only if local workers should take it within this time, ms.
const TAKEN_WITHIN_MS: u64 = 10;

/// How often a node's own workers get leases for one queue from the shards that the node leads.
#[derive(Clone, Copy, Debug, Default)]
pub struct Uptake {
    window: u64,
    current: u64,
    previous: u64,
}

/// The work of a queue in one shard, after a job has become ready.
#[derive(Clone, Copy, Debug)]
pub struct NewWork {
    pub ready: u64,
    /// Other nodes have already been told that the shard has work in this queue.
    pub is_known: bool,
    /// Another node has reported requests that wait for this queue.
    pub is_awaited: bool,
}

impl Uptake {
    fn at(self, now_ms: u64) -> Self {
        let window = now_ms / WINDOW_MS;
        match window.saturating_sub(self.window) {
            0 => self,
            1 => Uptake { window, current: 0, previous: self.current },
            _ => Uptake { window, current: 0, previous: 0 },
        }
    }

    /// Counts a request that got jobs.
    pub fn count(&mut self, now_ms: u64) {
        *self = self.at(now_ms);
        self.current += 1;
    }

    /// Whether new work needs no announcement. `work` is called only if the queue is busy.
    pub fn absorbs(self, now_ms: u64, work: impl FnOnce() -> NewWork) -> bool {
        let leases = self.at(now_ms).previous;
        if leases < BUSY_LEASES {
            return false;
        }
        let NewWork { ready, is_known, is_awaited } = work();
        if is_awaited { ready <= leases * TAKEN_WITHIN_MS / WINDOW_MS } else { is_known || ready <= leases }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(leases: u64) -> Uptake {
        let mut uptake = Uptake::default();
        (0..leases).for_each(|_| uptake.count(0));
        uptake
    }

    #[test]
    fn work_is_held_back_only_while_local_workers_keep_leasing() {
        let one = || NewWork { ready: 1, is_known: false, is_awaited: false };
        assert!(!after(BUSY_LEASES - 1).absorbs(WINDOW_MS, one));
        assert_eq!([0, 1, 2].map(|windows| after(BUSY_LEASES).absorbs(windows * WINDOW_MS, one)), [false, true, false]);
    }

    #[test]
    fn a_burst_and_work_for_waiting_workers_are_announced() {
        let absorbs =
            |ready, is_known, is_awaited| after(40).absorbs(WINDOW_MS, || NewWork { ready, is_known, is_awaited });
        assert_eq!([40, 41].map(|ready| absorbs(ready, false, false)), [true, false]);
        assert_eq!([2, 3].map(|ready| absorbs(ready, true, true)), [true, false]);
        assert!(absorbs(1_000_000, true, false), "a known backlog only grows");
    }
}
