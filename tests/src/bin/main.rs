//! The simulator, the fuzzer, the attacks and a maker of histories. They are one program because each program links
//! RocksDB and all of moso.

mod attack;
mod fuzz;
mod history;
mod seeds;
mod simulate;

use clap::Parser;
use std::process::ExitCode;

#[derive(Parser)]
enum Command {
    Simulate(simulate::Options),
    /// Try the rules that move and repair replicas, under random faults.
    Membership(seeds::Options),
    /// Try the rules that keep keys and repeats unique while homes move, under random faults.
    Homes(seeds::Options),
    Fuzz(fuzz::Options),
    Attack(attack::Options),
    History(history::Options),
}

fn main() -> ExitCode {
    let passed = match Command::parse() {
        Command::Simulate(options) => Ok(simulate::run(&options)),
        Command::Membership(options) => Ok(seeds::run(&options, |seed| moso_sim::membership::run(seed).err())),
        Command::Homes(options) => Ok(seeds::run(&options, |seed| moso_sim::homes::run(seed).err())),
        Command::Fuzz(options) => fuzz::run(&options),
        Command::Attack(options) => attack::run(&options).map(|()| true),
        Command::History(options) => history::run(&options).map(|()| true),
    };
    match passed {
        Ok(true) => return ExitCode::SUCCESS,
        Ok(false) => {}
        Err(error) => eprintln!("{error:#}"),
    }
    ExitCode::FAILURE
}
