//! `compare`: the same load on moso, on other builds of it and on other systems, in turns.
//!
//! The clients of Redis and NATS are behind the feature `peers`.

mod commands;
#[cfg(test)]
mod fake;
#[cfg(feature = "peers")]
mod nats;
#[cfg(any(test, feature = "peers"))]
mod peer;
#[cfg(feature = "peers")]
mod redis;
mod rows;
mod servers;
mod service;

use crate::args::{Common, Compare, Part};
use crate::driver::setup::write_json;
use crate::driver::table::Tables;
use anyhow::{Result, ensure};
use clap::ValueEnum as _;
use rows::Row;

/// Returns whether every run passed its own checks. If one fails, the others are still measured.
pub async fn run(common: &Common, args: &Compare) -> Result<bool> {
    let parts = if args.tables.is_empty() { Part::value_variants() } else { &args.tables };
    let mut planned = rows::choose(args, parts).await?;
    ensure!(planned.iter().any(|(_, rows)| !rows.is_empty()), "none of the chosen systems is available");
    let (mut tables, mut failures) = (Tables::default(), 0);
    for round in 1..=args.rounds {
        for (title, rows) in &mut planned {
            for Row { name, system, .. } in rows.iter() {
                eprintln!("round {round}, {title}: {name}");
                let directory = common.scratch_directory()?;
                let common = &Common { data: Some(directory.path().into()), ..common.clone() };
                match Box::pin(system.measure(common, args)).await {
                    Ok((report, version)) if report.ok => {
                        tables.add_report(title, name, &report);
                        tables.set_version(name, &version);
                    }
                    failed => {
                        failures += 1;
                        println!(
                            "FAILED: {title}, {name}: {}",
                            failed.map_or_else(|it| format!("{it:#}"), |it| it.0.to_string())
                        );
                    }
                }
            }
            tables.end_round(title, rows.iter().filter(|row| row.is_base).map(|row| &row.name));
            // A steady change of the machine's speed then favours no system.
            rows.reverse();
        }
    }
    print!("{tables}");
    write_json(common, &tables).map(|()| failures == 0)
}
