//! Replaces the newest node, with a second fault while its replicas move. The other nodes stay, because only the links
//! to the first nodes have proxies.

use super::members::{add_nodes, client};
use super::storage::cut_power;
use crate::args::FaultKind;
use crate::chaos::power;
use crate::chaos::site::Site;
use crate::cluster::access::{operator_command, timed};
use crate::cluster::{set_drain, shard_table};
use anyhow::Result;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(50);

pub(super) async fn replace(kind: FaultKind, site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let (old, client) = (site.cluster.nodes(), client(site).await?);
    let (new, other, second) = (old + 1, site.draw_node(rng), rng.random_range(0..3));
    site.await_whole(&client).await?;
    site.begin(kind, format!("node {old}"));
    if kind == FaultKind::EmptyDisk {
        wipe(site, old)?;
        site.cluster.start_node(old)?;
        site.await_doctor(&[format!("node {old} "), "lost its data".into()]).await?;
    }
    add_nodes(site, new).await?;
    set_drain(&client, old, true).await?;
    let started = Instant::now();
    while !shard_table(&client).await?.0.replicas.iter().any(|nodes| nodes.contains(&new))
        && started.elapsed() < site.recovery_max
    {
        site.pass(POLL).await?;
    }
    site.pass(Duration::from_millis(rng.random_range(0..1_500))).await?;
    let mut leaving = vec![old];
    // With two nodes lost permanently, a shard could lose its majority.
    if second == 0 && kind == FaultKind::RemoveNode {
        println!("           node {new} is lost permanently");
        wipe(site, new)?;
        add_nodes(site, new + 1).await?;
        leaving.insert(0, new);
    } else {
        let node = if second == 1 { other } else { new };
        println!("           node {node} crashes");
        cut_power(site, &[node], rng)?;
        site.cluster.start_node(node)?;
    }
    for node in leaving {
        let line = format!("cluster remove-node {node} --timeout {}s", 3 * site.recovery_max.as_secs());
        if let Err(error) = timed(operator_command(&site.cluster)?.args(line.split(' '))).await {
            site.problem(format!("cannot remove node {node}: {error:#}"));
        }
        wipe(site, node)?;
        site.removed.push(node);
    }
    Ok(())
}

fn wipe(site: &mut Site, node: u32) -> Result<()> {
    if site.cluster.pid(node).is_some() {
        site.cluster.kill(node)?;
    }
    let data = site.cluster.data(node);
    Ok(std::fs::remove_dir_all(&data).and_then(|()| std::fs::create_dir(&data)).and_then(|()| power::forget(&data))?)
}
