//! `tasks`: whether a call costs more when the cluster knows a million tasks than when it knows a thousand.
//!
//! Two clusters get the same calls in turns, so that whatever else the machine does slows both alike.

mod calls;
mod site;

use crate::args::{Common, Tasks};
use crate::harness::cluster::{Target, until_interrupted};
use crate::harness::hook::Hook;
use crate::harness::measure::histogram::Times;
use crate::harness::report::write_json;
use anyhow::{Result, ensure};
use calls::Call;
use futures::future::join;
use moso_proto::view::NodeView;
use serde_json::{Value, json};
use site::Site;
use std::time::Instant;

/// `true`: every task with a web hook was reported, and the meta groups have not changed.
pub async fn run(common: &Common, args: &Tasks) -> Result<bool> {
    ensure!(common.connect.is_empty() && !common.tls, "`tasks` cannot be used with --connect, --login or --tls");
    let (small, large) = (start(common, "small").await?, start(common, "large").await?);
    let done = until_interrupted(measure(common, args, [&small, &large])).await;
    let closed = join(small.0.close(false), large.0.close(common.keep && done.is_ok())).await;
    done.and_then(|ok| closed.0.and(closed.1).map(|()| ok))
}

async fn start(common: &Common, name: &str) -> Result<(Target, Hook)> {
    let hook = Hook::start().await?;
    let common = Common { data: common.data.as_ref().map(|data| data.join(name)), ..common.clone() };
    Ok((Target::open_with(&common, vec![("MOSO_NODE_NOTIFY".to_owned(), hook.server.clone())]).await?, hook))
}

async fn measure(common: &Common, args: &Tasks, [small, large]: [&(Target, Hook); 2]) -> Result<bool> {
    let sites =
        [Site::open(common, args, &small.0, &small.1).await?, Site::open(common, args, &large.0, &large.1).await?];
    sites[1].fill(args.tasks).await?;
    sites[0].fill(args.first).await?;
    let mut report = json!({"command": "tasks", "tasks": sites.each_ref().map(Site::tasks)});
    let nodes = nodes_of(common, &sites).await?;
    let sum = |of: fn(&NodeView) -> u64| nodes.each_ref().map(|nodes| nodes.iter().map(of).sum::<u64>());
    let (records, resident) = (sum(|node| node.job_bytes), sum(|node| node.rss_bytes));
    println!("memory of all nodes, bytes: {records:?} for jobs, tasks and recent submissions, {resident:?} resident");
    (report["job_bytes"], report["rss_bytes"]) = (json!(records), json!(resident));
    println!("{:14}{:>28}{:>22}{:>18}", "small, large", "CPU of all nodes, µs", "of the busiest one", "p50, ms");
    for call in Call::ALL {
        report[call.name()] = compare(common, args, &sites, call).await?;
    }
    let (mut told, mut hooked, mut meta_changes) = (0, 0, 0);
    for site in &sites {
        (told, hooked) = (told + site.told(), hooked + site.hooked());
        meta_changes += site.meta_changes().await?;
    }
    let ok = told >= hooked && meta_changes == 0;
    println!("{told} of {hooked} task completions were reported; the meta group has changed {meta_changes} times");
    (report["told"], report["meta_changes"], report["ok"]) = (told.into(), meta_changes.into(), ok.into());
    write_json(common, &report)?;
    Ok(ok)
}

async fn nodes_of(common: &Common, [small, large]: &[Site<'_>; 2]) -> Result<[Vec<NodeView>; 2]> {
    tokio::time::sleep(common.settle).await;
    Ok([small.nodes().await?, large.nodes().await?])
}

/// Makes one kind of call, one after the other. The CPU time includes whatever else the nodes do meanwhile.
async fn compare(common: &Common, args: &Tasks, sites: &[Site<'_>; 2], call: Call) -> Result<Value> {
    let before = nodes_of(common, sites).await?;
    let mut callers = [sites[0].caller(0).await?, sites[1].caller(0).await?];
    let (times, mut live) = ([Times::default(), Times::default()], [Vec::new(), Vec::new()]);
    for _ in 0..args.samples {
        for at in 0..2 {
            let since = Instant::now();
            live[at].extend(sites[at].call(&mut callers[at], call).await?);
            times[at].record(since.elapsed());
        }
    }
    let after = nodes_of(common, sites).await?;
    let of_nodes = |at: usize| {
        let used = after[at].iter().zip(&before[at]).map(|(after, before)| after.cpu_us.saturating_sub(before.cpu_us));
        used.map(|us| us / u64::from(args.samples))
    };
    let (all, busiest) = ([0, 1].map(|at| of_nodes(at).sum::<u64>()), [0, 1].map(|at| of_nodes(at).max().unwrap_or(0)));
    let (ratio, p50) = (all[1] as f64 / all[0].max(1) as f64, times.map(|times| times.spread().p50_ms));
    println!(
        "{:14}{:10}{:8} ({ratio:5.2} ×){:14}{:8}{:10.2}{:8.2}",
        call.name(),
        all[0],
        all[1],
        busiest[0],
        busiest[1],
        p50[0],
        p50[1]
    );
    for ((site, mut caller), live) in sites.iter().zip(callers).zip(live) {
        caller.kill(live).await?;
        site.await_hook().await?;
    }
    Ok(json!({"cpu_us": all, "ratio": ratio, "busiest_node_cpu_us": busiest, "p50_ms": p50}))
}
