//! Disks that lose power, flip bits, or go back in time.

use super::members::client;
use crate::args::FaultKind;
use crate::chaos::power;
use crate::chaos::site::Site;
use crate::cluster::access::timed;
use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt, SeedableRng as _};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use tokio::process::Command;

/// How much older a stale disk is.
const STALE_BY: Duration = Duration::from_secs(4);
/// What a node logs when it finds that something durable is gone.
const LOSSES: [&str; 2] = ["is damaged", "has lost entries"];

/// Kills nodes, and discards what they have not synced if that was recorded.
pub(super) fn cut_power(site: &mut Site, nodes: &[u32], rng: &mut StdRng) -> Result<()> {
    // The number of draws depends on the files.
    let mut rng = StdRng::seed_from_u64(rng.random());
    let running: Vec<u32> = nodes.iter().copied().filter(|node| site.cluster.pid(*node).is_some()).collect();
    running.iter().try_for_each(|node| site.cluster.pause(*node))?;
    running.iter().try_for_each(|node| site.cluster.kill(*node))?;
    tokio::task::block_in_place(|| nodes.iter().try_for_each(|node| power::cut(&site.cluster.data(*node), &mut rng)))
}

pub(super) async fn lose_power(kind: FaultKind, site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let nodes = if kind == FaultKind::PowerLossAll { site.members() } else { vec![site.draw_leader(rng, 0.5).await] };
    site.await_whole(&client(site).await?).await?;
    site.begin(kind, format!("nodes {nodes:?}"));
    cut_power(site, &nodes, rng)?;
    let logs: Vec<PathBuf> = nodes.iter().map(|node| site.cluster.log(*node)).collect();
    let known = logs.iter().map(|log| Ok(log.metadata()?.len() as usize)).collect::<Result<Vec<_>>>()?;
    site.await_live().await?;
    site.await_whole(&client(site).await?).await?;
    // The other replicas would hide the loss from the clients.
    for (log, known) in logs.iter().zip(known) {
        let text = fs::read_to_string(log)?;
        let loss =
            text.get(known..).unwrap_or(&text).lines().find(|line| LOSSES.iter().any(|words| line.contains(words)));
        loss.into_iter().for_each(|line| {
            site.problem(format!("data that was already synced to disk was lost in a power failure: {line}"))
        });
    }
    Ok(())
}

/// Flips a bit in a table of a stopped node. Depending on the table, its start, a read or its scrub finds that.
pub(super) async fn corrupt(site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let (node, mut rng) = (site.draw_leader(rng, 0.5).await, StdRng::seed_from_u64(rng.random()));
    site.await_whole(&client(site).await?).await?;
    site.begin(FaultKind::Corrupt, format!("node {node}"));
    site.cluster.stop_node(node).await?;
    let table = tables(&site.cluster.data(node))?
        .choose(&mut rng)
        .cloned()
        .context("the node has no database table files to corrupt")?;
    let (file, mut byte) = (File::options().read(true).write(true).open(&table)?, [0]);
    file.read_exact_at(&mut byte, 8).and_then(|()| file.write_all_at(&[byte[0] ^ 1], 8))?;
    File::create(table.with_file_name("SCRUBBED"))?.set_modified(UNIX_EPOCH)?;
    println!("           a bit of {} is flipped", table.display());
    site.cluster.start_node(node)?;
    site.await_doctor(&[format!("node {node} has damaged replicas")]).await
}

/// The tables of data shards that are large enough to have records that are not deleted.
fn tables(data: &Path) -> Result<Vec<PathBuf>> {
    let is_replica =
        |name: String| name.starts_with(|c| ('1'..='9').contains(&c)) && name.ends_with(|c: char| c.is_ascii_digit());
    let states = fs::read_dir(data.join("shards"))?
        .flatten()
        .filter(|state| state.file_name().into_string().is_ok_and(is_replica));
    let files = states.flat_map(|state| fs::read_dir(state.path())).flatten().flatten().map(|file| file.path());
    let is_large = |path: &Path| path.metadata().is_ok_and(|file| file.len() > 2_000);
    Ok(files.filter(|path| path.extension().is_some_and(|kind| kind == "sst") && is_large(path)).collect())
}

/// A node starts from an older copy of its directory, as from a snapshot of its virtual machine.
pub(super) async fn go_back(site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let unmounted: Vec<u32> =
        site.members().into_iter().filter(|node| site.disk.as_ref().is_none_or(|disk| disk.node != *node)).collect();
    let node = *unmounted.choose(rng).context("the cluster has no nodes")?;
    let (data, copy) = (site.cluster.data(node), site.cluster.folder().join("older"));
    site.begin(FaultKind::StaleDisk, format!("node {node}"));
    site.cluster.stop_node(node).await?;
    timed(Command::new("cp").arg("-a").args([&data, &copy])).await?;
    site.await_live().await?;
    site.pass(STALE_BY).await?;
    site.cluster.stop_node(node).await?;
    fs::remove_dir_all(&data).and_then(|()| fs::rename(copy, &data)).and_then(|()| power::forget(&data))?;
    site.pass(STALE_BY).await
}
