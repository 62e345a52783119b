//! `rest`: what a node costs while nothing happens, in clusters of several sizes.

use crate::args::{Common, Rest};
use crate::harness::cluster::Target;
use crate::harness::report::write_json;
use anyhow::{Result, bail};
use moso_proto::object::kind;
use serde::Serialize;
use std::time::Instant;
use tokio::time::sleep;

const PERIODS_MAX: u32 = 20;

#[derive(Debug, Serialize)]
struct Step {
    nodes: u32,
    /// CPU time of an average node.
    percent_of_core: f64,
}

pub async fn run(common: &Common, args: &Rest) -> Result<bool> {
    println!("{:>8}{:>26}", "nodes", "each node, % of a core");
    let mut steps = Vec::new();
    for &nodes in &args.sizes {
        // Each cluster needs a folder of its own.
        let common = Common { nodes: vec![nodes], data: None, ..common.clone() };
        common.own_cluster("rest")?;
        let target = Target::open(&common).await?;
        let cores = cores(&target, args).await;
        target.close(false).await?;
        let step = Step { nodes, percent_of_core: 100.0 * cores? / f64::from(nodes) };
        println!("{nodes:>8}{:>26.2}", step.percent_of_core);
        steps.push(step);
    }
    write_json(common, &steps).map(|()| true)
}

/// Measures until there was a period in which no replica moved. A new cluster evens them out for a minute or two.
async fn cores(target: &Target, args: &Rest) -> Result<f64> {
    let client = target.client().await?;
    let table = async || anyhow::Ok(client.get_object(kind::SHARDS, "table").await?.version);
    sleep(args.period).await;
    for _ in 0..PERIODS_MAX {
        let version = table().await?;
        let (before, start) = (target.cpu_time().await?, Instant::now());
        sleep(args.period).await;
        let cores = (target.cpu_time().await? - before).div_duration_f64(start.elapsed());
        if table().await? == version {
            return Ok(cores);
        }
    }
    bail!("replicas are still moving after {PERIODS_MAX} periods: choose a longer --period")
}
