//! `upkeep --other-shards`: compares a restart and a node replacement between two numbers of shards.

use super::measure;
use super::report::Report;
use crate::args::{Common, Maintenance};
use crate::harness::report::write_json;
use anyhow::Result;
use moso_local::LocalOptions;
use serde_json::{Value, json};
use std::path::Path;

/// Returns whether no request failed and no running job was interrupted in either cluster.
pub async fn compare(
    common: &Common,
    args: &Maintenance,
    folder: &Path,
    options: LocalOptions,
    other_shards: u16,
) -> Result<bool> {
    let other_options = LocalOptions { shards: other_shards, ..options.clone() };
    let own = measure(common, args, folder, options).await?;
    let other = measure(common, args, &folder.join("other"), other_options).await?;
    let (restart, replace) = (own.restart_s / other.restart_s, own.replace_s / other.replace_s);
    println!("\nshards  restart s  replacement s  failed requests  interrupted jobs");
    for Report { shards, restart_s, replace_s, interrupted, phases, .. } in [&own, &other] {
        let failed: u64 = phases.iter().map(|phase| phase.failed).sum();
        println!("{shards:>6}{restart_s:>11.2}{replace_s:>15.2}{failed:>17}{interrupted:>18}");
    }
    println!(" ratio{restart:>11.2}{replace:>15.2}");
    let clusters = [figures(&own), figures(&other)];
    write_json(common, &json!({ "clusters": clusters, "restart_ratio": restart, "replace_ratio": replace }))?;
    Ok(own.is_unnoticed() && other.is_unnoticed())
}

fn figures(report: &Report) -> Value {
    json!({
        "shards": report.shards,
        "restart_s": report.restart_s,
        "replace_s": report.replace_s,
        "interrupted": report.interrupted,
        "phases": report.phases,
    })
}
