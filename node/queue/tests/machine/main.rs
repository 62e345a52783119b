//! Tests the machine through its public interface, with golden scripts, random commands and damaged bytes. All of them
//! regularly load the machine from its stored records, after which it must behave the same.

#![allow(clippy::unwrap_used)]

mod control;
mod decode;
mod language;
mod leader;
mod phrases;
mod policy;
mod print;
mod print_rows;
mod random;
mod random_feeds;
mod random_homes;
mod random_slices;
mod random_workflows;
mod replay;
mod schedules;
mod scripts;
mod store;
mod strategies;

use proptest::test_runner::{Config, RngSeed};

/// The same cases in every run. With `PROPTEST_CASES`, so many others.
fn cases(cases: u32) -> Config {
    let config = Config { failure_persistence: None, ..Config::default() };
    match std::env::var_os("PROPTEST_CASES") {
        Some(_) => config,
        None => Config { cases, rng_seed: RngSeed::Fixed(1), ..config },
    }
}
