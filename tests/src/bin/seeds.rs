//! Runs seeds of a simulation.

#[derive(clap::Args)]
pub struct Options {
    /// Number of seeds.
    #[arg(long, default_value_t = 100_000)]
    seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
}

/// Returns whether all seeds passed. `failure` runs one.
pub fn run(&Options { seeds, from }: &Options, failure: impl Fn(u64) -> Option<String>) -> bool {
    let failures = (from..from + seeds).filter_map(failure);
    let failures = failures.inspect(|failure| println!("{failure}")).count();
    println!("{failures} of {seeds} seeds failed");
    failures == 0
}
