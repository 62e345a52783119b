//! Runs seeds of the membership test.

/// Try the rules that move and repair replicas, under random faults.
#[derive(clap::Args)]
pub struct Options {
    /// Number of seeds.
    #[arg(long, default_value_t = 100_000)]
    seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
}

/// Returns whether all seeds passed.
pub fn run(&Options { seeds, from }: &Options) -> bool {
    let failures = (from..from + seeds).filter_map(|seed| moso_sim::membership::run(seed).err());
    let failures = failures.inspect(|failure| println!("{failure}")).count();
    println!("{failures} of {seeds} seeds failed");
    failures == 0
}
