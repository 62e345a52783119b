//! `compare`: the same load on moso and on other servers in turns, how they relate, and what this machine allows.

mod calls;
mod commands;
mod limits;
mod programs;
mod queues;
mod service;
mod table;

use crate::args::{Common, Compare, Part};
use crate::harness::report::write_json;
use anyhow::{Result, ensure};
use clap::ValueEnum as _;
use table::Tables;

/// Runs the comparison, and blocks the thread meanwhile. `true`: every run passed its own checks.
pub fn run(common: &Common, args: &Compare) -> Result<bool> {
    let names: Vec<&str> =
        queues::names().chain(commands::names()).chain(calls::names()).chain([service::BULLMQ]).collect();
    ensure!(
        names.iter().any(|name| args.wants(name)),
        "--only does not match any server; available servers: {}",
        names.join("; ")
    );
    let parts = if args.tables.is_empty() { Part::value_variants() } else { &args.tables };
    let mut tables = Tables::default();
    let measured = (1..=args.rounds).try_for_each(|round| {
        eprintln!("round {round}");
        parts.iter().try_for_each(|part| match part {
            Part::Service => service::measure(common, args, &mut tables),
            Part::Single => queues::single(common, args, &mut tables),
            Part::Batches => queues::batches(common, args, &mut tables),
            Part::Quiet => queues::quiet(common, args, &mut tables),
            Part::Commands => commands::measure(common, args, &mut tables),
            Part::Calls => calls::measure(common, args, &mut tables),
            Part::Limits => limits::measure(common, &mut tables),
        })
    });
    print!("{tables}");
    write_json(common, &tables)?;
    measured.map(|()| true)
}
