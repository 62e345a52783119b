//! The lock-free code under shuttle, which runs threads in random orders, and under loom, which tries all orders of
//! small cases. Real threads run the real code as well.

mod inbox;
mod index;
mod waiting;

use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::{Config, Runner};

/// Runs a model in this many random orders, and in as many that switch threads only a few times.
fn orders(runs: usize, model: impl Fn() + Send + Sync + Copy + 'static) {
    Runner::new(RandomScheduler::new_from_seed(1, runs), Config::default()).run(model);
    Runner::new(PctScheduler::new_from_seed(1, 3, runs), Config::default()).run(model);
}

/// Runs a deliberately wrong model in a fixed set of orders, some of which expose the mistake.
fn found_out(model: impl Fn() + Send + Sync + 'static) {
    Runner::new(PctScheduler::new_from_seed(1, 3, 100_000), Config::default()).run(model);
}
