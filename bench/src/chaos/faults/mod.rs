//! Makes one fault: its parameters are drawn, it is announced with `Site::begin` and caused, and whatever `Site::heal`
//! does not undo is undone here. To add a kind, see `args/fault_kind.rs`.

mod members;
mod replacement;
mod storage;
mod sync;
mod zones;

pub(super) use members::{add_nodes, await_parts};

use super::site::Site;
use crate::args::FaultKind;
use crate::cluster::links::LinkState;
use crate::cluster::metrics::Metrics;
use anyhow::{Context, Result, bail};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::time::{Duration, Instant};

/// How long killed nodes are down, s: from less than an election to several.
const DOWN_S: (f64, f64) = (0.1, 15.0);
const HALT_S: (f64, f64) = (1.0, 60.0);
/// How long a link is impaired, s: from less than an election to longer than a lease.
const BAD_S: (f64, f64) = (1.0, 40.0);
const RESET_S: (f64, f64) = (1.0, 20.0);
const DELAY_MS: (u64, u64) = (5, 200);
const RESET_EVERY_MS: (u64, u64) = (20, 2_000);
const CLOCK_JUMP_S: i64 = 3_600;
/// How long a clock is wrong, s. The node reads the offset once a second.
const CLOCK_OFF_S: (f64, f64) = (3.0, 30.0);
/// Maximum wait for a node to report that its clock was set, and how often it is asked.
const CLOCK_SEEN_MAX: Duration = Duration::from_secs(60);
const CLOCK_POLL: Duration = Duration::from_millis(250);
const DISK_FULL_S: (f64, f64) = (3.0, 30.0);
/// Interval at which space freed by the node is filled again.
const FILL_EVERY: Duration = Duration::from_millis(250);
/// How long to watch for a node to exit because of the full disk, once there is space again.
const DISK_END_AFTER: Duration = Duration::from_secs(2);
/// Maximum wait for a restarted node to be ready, before the next one is stopped.
const READY_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

/// Afterwards nodes may be down and links impaired until [`Site::heal`] is called. Errors mean that the fault could not
/// be made; a cluster that takes it badly is recorded as a problem.
pub(super) async fn make(kind: FaultKind, site: &mut Site, rng: &mut StdRng) -> Result<()> {
    match kind {
        FaultKind::KillOne | FaultKind::KillLeader | FaultKind::KillMajority | FaultKind::KillAll => {
            kill(kind, site, rng).await
        }
        FaultKind::RollingRestart => restart(site).await,
        FaultKind::ReplaceReplica => members::replace(site, rng).await,
        FaultKind::Drain => members::drain(site, rng).await,
        FaultKind::Stop => stop(site, rng).await,
        FaultKind::Partition
        | FaultKind::PartitionOneWay
        | FaultKind::PartitionLink
        | FaultKind::SlowLink
        | FaultKind::NarrowLink => impair(kind, site, rng).await,
        FaultKind::ResetLinks => reset(site, rng).await,
        FaultKind::SlowSync => sync::slow(site, rng).await,
        FaultKind::SlowDisk => sync::stay_slow(site, rng).await,
        FaultKind::SyncError => sync::error(site, rng).await,
        FaultKind::DiskFull => fill_disk(site, rng).await,
        FaultKind::ClockJump => jump(site, rng).await,
        FaultKind::PowerLoss | FaultKind::PowerLossAll => storage::lose_power(kind, site, rng).await,
        FaultKind::Corrupt => storage::corrupt(site, rng).await,
        FaultKind::StaleDisk => storage::go_back(site, rng).await,
        FaultKind::EmptyDisk | FaultKind::RemoveNode => replacement::replace(kind, site, rng).await,
        FaultKind::LoseZone => zones::lose(site, rng).await,
    }
}

async fn kill(kind: FaultKind, site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let mut nodes = site.members();
    match kind {
        FaultKind::KillOne => nodes = vec![site.draw_node(rng)],
        FaultKind::KillLeader => nodes = vec![site.draw_leader(rng, 1.0).await],
        FaultKind::KillMajority => {
            nodes.shuffle(rng);
            nodes.truncate(nodes.len() / 2 + 1);
        }
        _ => {}
    }
    let down = site.draw_hold(rng, DOWN_S);
    site.begin_for(kind, format!("nodes {nodes:?}"), down);
    for &node in &nodes {
        // `Site::note_exit` reports a node that exited by itself.
        if site.cluster.pid(node).is_some() {
            site.cluster.kill(node)?;
        }
    }
    site.pass(down).await?;
    let symptom = if nodes.len() == site.members().len() { "cannot use the cluster".into() } else { silent(nodes[0]) };
    site.await_doctor(&[symptom]).await
}

fn silent(node: u32) -> String {
    format!("node {node} does not answer")
}

/// Each node in turn is stopped (SIGTERM), and restarted once it has exited.
async fn restart(site: &mut Site) -> Result<()> {
    let nodes = site.members();
    site.begin(FaultKind::RollingRestart, format!("nodes {nodes:?}"));
    for node in nodes {
        if site.cluster.pid(node).is_some() && !site.cluster.stop_node(node).await? {
            let tail = site.cluster.log_tail(node);
            site.problem(format!("node {node} did not exit cleanly on SIGTERM; the end of its log:\n{tail}"));
        }
        site.cluster.start_node(node)?;
        let started = Instant::now();
        while !site.cluster.is_ready(node).await {
            if started.elapsed() > READY_MAX {
                site.problem(format!("node {node} did not become ready within {READY_MAX:?} of restarting"));
                break;
            }
            site.pass(POLL).await?;
        }
    }
    Ok(())
}

/// A node is halted (SIGSTOP), as if its machine had stalled, and later continues.
async fn stop(site: &mut Site, rng: &mut StdRng) -> Result<()> {
    // A stalled leader is the harder case.
    let node = site.draw_leader(rng, 0.5).await;
    let halt = site.draw_hold(rng, HALT_S);
    site.begin_for(FaultKind::Stop, format!("node {node}"), halt);
    if site.cluster.pid(node).is_some() {
        site.cluster.pause(node)?;
    }
    let passed = site.pass(halt).await.and(site.await_doctor(&[silent(node)]).await);
    if site.cluster.pid(node).is_some() {
        site.cluster.resume(node)?;
    }
    passed
}

/// Cuts or slows links between nodes. Clients reach all nodes throughout.
async fn impair(kind: FaultKind, site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let mut state = LinkState { cut: true, ..LinkState::default() };
    let (a, b) = site.draw_pair(rng);
    let sent = site.links().others(a).map(|other| (a, other));
    let received = site.links().others(a).map(|other| (other, a));
    let (what, ways): (String, Vec<(u32, u32)>) = match kind {
        FaultKind::PartitionLink => (format!("nodes {a} and {b}"), vec![(a, b), (b, a)]),
        FaultKind::PartitionOneWay if rng.random_bool(0.5) => (format!("node {a} is not heard"), sent.collect()),
        FaultKind::PartitionOneWay => (format!("node {a} hears nothing"), received.collect()),
        FaultKind::SlowLink => {
            let delay_ms = rng.random_range(DELAY_MS.0..=DELAY_MS.1);
            state = LinkState { delay: Duration::from_millis(delay_ms), ..LinkState::default() };
            (format!("node {a} by {delay_ms} ms"), sent.chain(received).collect())
        }
        FaultKind::NarrowLink => {
            let mbit = rng.random_range(2..=40);
            state = LinkState { bytes_per_s: mbit * 125_000, ..LinkState::default() };
            (format!("node {a} to {mbit} Mbit/s"), sent.chain(received).collect())
        }
        _ => (format!("node {a} alone"), sent.chain(received).collect()),
    };
    let time = site.draw_hold(rng, BAD_S);
    site.begin_for(kind, what, time);
    ways.into_iter().for_each(|(from, to)| site.links().set(from, to, state));
    site.pass(time).await?;
    let symptom = [format!("node {a} cannot connect to"), format!("node {b}")];
    if state.cut { site.await_doctor(&symptom).await } else { Ok(()) }
}

async fn reset(site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let every = Duration::from_millis(rng.random_range(RESET_EVERY_MS.0..=RESET_EVERY_MS.1));
    let time = site.draw_hold(rng, RESET_S);
    site.begin_for(FaultKind::ResetLinks, format!("a pair about every {} ms", every.as_millis()), time);
    // The number of draws depends on timing, so they get their own generator and do not shift later faults' draws.
    let mut rng = StdRng::seed_from_u64(rng.random());
    let end = tokio::time::Instant::now() + time;
    while tokio::time::Instant::now() < end {
        let (a, b) = site.draw_pair(&mut rng);
        site.links().reset_pair(a, b);
        site.pass(every.mul_f64(rng.random_range(0.5..1.5))).await?;
    }
    Ok(())
}

/// The disk of one node fills up, and later has space again. The node may exit, and is then restarted.
async fn fill_disk(site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let time = site.draw_hold(rng, DISK_FULL_S);
    let node = site.disk.as_ref().context("the tmpfs for simulating a full disk is not mounted")?.node;
    site.begin_for(FaultKind::DiskFull, format!("node {node}"), time);
    let disk = site.disk.as_ref().context("the tmpfs for simulating a full disk is not mounted")?;
    let end = tokio::time::Instant::now() + time;
    let mut ended = false;
    while tokio::time::Instant::now() < end {
        // Filling memory takes some hundred milliseconds.
        tokio::task::block_in_place(|| disk.fill()).context("cannot fill the tmpfs to simulate a full disk")?;
        ended |= site.cluster.take_ended(node)?.is_some();
        tokio::time::sleep(FILL_EVERY).await;
    }
    if !ended {
        site.await_doctor(&[format!("node {node} has a disk that is nearly full")]).await?;
    }
    site.disk
        .as_ref()
        .context("the tmpfs for simulating a full disk is not mounted")?
        .empty()
        .context("cannot remove the file used to fill the disk")?;
    // A write that failed last may still end the node.
    let end = tokio::time::Instant::now() + DISK_END_AFTER;
    while !ended && tokio::time::Instant::now() < end {
        tokio::time::sleep(POLL).await;
        ended |= site.cluster.take_ended(node)?.is_some();
    }
    println!("           node {node} {}", if ended { "exited" } else { "kept running" });
    Ok(())
}

/// The wall clock of one node jumps, and later jumps back.
async fn jump(site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let node = site.draw_leader(rng, 0.5).await;
    let offset_s = if rng.random_bool(0.5) { CLOCK_JUMP_S } else { -CLOCK_JUMP_S };
    let time = site.draw_hold(rng, CLOCK_OFF_S);
    site.begin_for(FaultKind::ClockJump, format!("node {node} by {offset_s:+} s"), time);
    set_clock(site, node, offset_s).await?;
    site.pass(time).await?;
    set_clock(site, node, 0).await
}

/// Sets the offset of a node's clock, and waits until the node reports it, so that the fault cannot be without effect.
async fn set_clock(site: &mut Site, node: u32, offset_s: i64) -> Result<()> {
    site.clocks()?.set(node, offset_s)?;
    let started = Instant::now();
    // A single node has no other clock to compare with, and `Site::pass` has reported a node that exited.
    while site.cluster.nodes() > 1 && site.cluster.pid(node).is_some() {
        let page = site.cluster.metrics(node).await.with_context(|| format!("node {node} is not responding"));
        let off_s = page.map(|page| Metrics::parse(&page).get("moso_clock_off_ms") / 1e3);
        match off_s {
            Ok(off_s) if (off_s - offset_s as f64).abs() < CLOCK_JUMP_S as f64 / 2.0 => {
                println!("           node {node} reports that its clock is off by {off_s:+.0} s");
                break;
            }
            _ if started.elapsed() < CLOCK_SEEN_MAX => site.pass(CLOCK_POLL).await?,
            _ => bail!(
                "the clock of node {node} was shifted by {offset_s:+} s, but after \
                     {CLOCK_SEEN_MAX:?} the node reports an offset of {:+.0} s",
                off_s?
            ),
        }
    }
    Ok(())
}
