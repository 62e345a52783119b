//! Decides at which node a busy worker should be. Forwarding its leases and results to another node doubles their cost.
//!
//! Jobs count when their results are accepted, not when they are leased: a large worker that fills its slots with long
//! jobs is not busy.

use std::collections::BTreeMap;

/// Number of jobs in a window: enough to tell where most of them come from.
const WINDOW_JOBS: u64 = 100;
/// A worker that needs this long for a window costs little anywhere. Such workers can be thousands, so they stay spread
/// over the nodes.
const WINDOW_MS_MAX: u64 = 60_000;
/// The local share is the average of this many windows. A window can be a single batch, and a worker whose node leads a
/// part of its queue gets some batches from elsewhere. Moving for each would cost more than forwarding it.
const WINDOWS_AVERAGED: u64 = 8;

/// The latest jobs of a worker's stream.
#[derive(Debug, Default)]
pub struct Window {
    /// `None` in the first window, which may hold results that have piled up during an outage.
    began_ms: Option<u64>,
    origins: Origins,
    /// The number of windows in the average, and the share of their jobs that were local, in thousandths.
    averaged: u64,
    local: u64,
}

/// Numbers of jobs, by the node that leads their shards.
#[derive(Debug, Default)]
pub struct Origins(BTreeMap<u32, u64>);

impl Window {
    /// Counts jobs of a shard that this node leads.
    pub fn add(&mut self, node: u32, jobs: u64) {
        *self.origins.0.entry(node).or_default() += jobs;
    }

    /// Begins the next window if this one is full. Returns the full one if its worker, which is at node `own`, was busy.
    pub fn turn(&mut self, own: u32, now_ms: u64) -> Option<Origins> {
        if self.origins.all() < WINDOW_JOBS {
            return None;
        }
        let origins = std::mem::take(&mut self.origins);
        self.averaged = WINDOWS_AVERAGED.min(self.averaged + 1);
        self.local = (self.local * (self.averaged - 1) + 1_000 * origins.of(own) / origins.all()) / self.averaged;
        let began_ms = self.began_ms.replace(now_ms)?;
        (now_ms < began_ms + WINDOW_MS_MAX).then_some(origins)
    }

    /// Whether at least three quarters of the worker's jobs have lately come from its own node.
    pub fn is_mostly_local(&self) -> bool {
        self.local >= 750
    }
}

impl Origins {
    /// The number of jobs from a node.
    pub fn of(&self, node: u32) -> u64 {
        self.0.get(&node).copied().unwrap_or(0)
    }

    fn all(&self) -> u64 {
        self.0.values().sum()
    }

    /// The node for a worker that is connected to `own`, unless half of its jobs come from there. It is drawn among those
    /// that are able to serve workers, in proportion to their jobs.
    ///
    /// The draw includes `own`, so that a single one spreads the workers of a split queue. Otherwise all of them would
    /// leave together, and crowd the next node.
    pub fn advice(&self, own: u32, is_able: impl Fn(u32) -> bool, random: u64) -> Option<u32> {
        if 2 * self.of(own) >= self.all() {
            return None;
        }
        let able: Vec<(u32, u64)> =
            self.0.iter().map(|(node, jobs)| (*node, *jobs)).filter(|(node, _)| is_able(*node)).collect();
        let mut rest = random.checked_rem(able.iter().map(|(_, jobs)| *jobs).sum::<u64>())?;
        for (node, jobs) in able {
            if rest < jobs {
                return Some(node);
            }
            rest -= jobs;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 100 draws name each node, for a worker at node 1.
    fn draws(jobs: [u64; 3], is_able: impl Fn(u32) -> bool) -> [usize; 3] {
        let origins = Origins((1..).zip(jobs).collect());
        [1, 2, 3].map(|node| (0..100).filter(|random| origins.advice(1, &is_able, *random) == Some(node)).count())
    }

    #[test]
    fn only_a_window_that_fills_quickly_counts_and_never_the_first() {
        let mut window = Window::default();
        let mut after = |jobs, now_ms| {
            window.add(2, jobs);
            window.turn(1, now_ms).map(|origins| origins.of(2))
        };
        assert_eq!(after(10 * WINDOW_JOBS, 0), None);
        assert_eq!(after(WINDOW_JOBS - 1, 1), None);
        assert_eq!(after(1, WINDOW_MS_MAX - 1), Some(WINDOW_JOBS));
        assert_eq!(after(WINDOW_JOBS, 2 * WINDOW_MS_MAX - 1), None);
        assert_eq!(after(WINDOW_JOBS, 2 * WINDOW_MS_MAX), Some(WINDOW_JOBS));
    }

    #[test]
    fn a_few_batches_from_elsewhere_leave_a_worker_local() {
        let mut window = Window::default();
        let mut after = |node| {
            window.add(node, WINDOW_JOBS);
            window.turn(1, 0);
            window.is_mostly_local()
        };
        assert!(!after(2) && !after(1) && (0..8).any(|_| after(1)));
        assert!([1, 1, 1, 1, 1, 1, 1, 2].repeat(10).into_iter().all(&mut after));
        assert!(!after(2));
    }

    #[test]
    fn nodes_are_named_in_proportion_unless_half_of_the_jobs_are_local() {
        assert_eq!(draws([0, 100, 0], |_| true), [0, 100, 0]);
        assert_eq!(draws([20, 50, 30], |_| true), [20, 50, 30]);
        assert_eq!(draws([50, 50, 0], |_| true), [0; 3]);
    }

    #[test]
    fn a_node_that_cannot_serve_workers_is_never_named() {
        assert_eq!(draws([0, 90, 10], |node| node != 2), [0, 0, 100]);
        assert_eq!(draws([0, 100, 0], |node| node != 2), [0; 3]);
    }
}
