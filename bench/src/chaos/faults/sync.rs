//! strace delays a node's disk syncs, or makes them fail.

use crate::args::FaultKind;
use crate::chaos::site::Site;
use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::RngExt;
use rand::rngs::StdRng;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::process::{Child, Command};

/// How long syncs are slow, s, and by how much, ms.
const SLOW_S: (f64, f64) = (2.0, 20.0);
const SLOW_MS: (f64, f64) = (50.0, 1_000.0);
/// The delay of a disk that stays slow, ms: if it is the only one, and if all are.
const ONE_SLOW_MS: (u64, u64) = (600, 2_500);
const ALL_SLOW_MS: (u64, u64) = (300, 1_200);
/// Long enough for a node to take its disk for hung.
const STALL: Duration = Duration::from_secs(5);
/// Leaders must stay for this long, which is more than they need to return to their preferred nodes.
const STEADY: Duration = Duration::from_secs(8);
const LEADERS_POLL: Duration = Duration::from_millis(500);
/// Maximum time until a node with a failing disk must exit, if it tried to sync.
const END_MAX: Duration = Duration::from_secs(20);
const DOWN_S: (f64, f64) = (0.1, 10.0);
const POLL: Duration = Duration::from_millis(50);
/// Maximum wait for strace to detach from all threads.
const DETACH_MAX: Duration = Duration::from_secs(5);

pub(super) async fn slow(site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let node = site.draw_node(rng);
    let delay_ms = (SLOW_MS.0 * (SLOW_MS.1 / SLOW_MS.0).powf(rng.random_range(0.0..=1.0))) as u64;
    let time = site.draw_hold(rng, SLOW_S);
    site.begin_for(FaultKind::SlowSync, format!("node {node} by {delay_ms} ms"), time);
    let tracer = Tracer::attach(site, node, &format!("delay_enter={}", delay_ms * 1_000))?;
    let passed = site.pass(time).await;
    tracer.detach().await;
    passed
}

/// Unlike other faults, this one ends only once the cluster works in spite of it.
pub(super) async fn stay_slow(site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let (node, mut slow) = (site.draw_leader(rng, 0.5).await, site.members());
    let are_all_slow = rng.random_bool(0.5) && slow.len() >= 3;
    let (least_ms, most_ms) = if are_all_slow { ALL_SLOW_MS } else { ONE_SLOW_MS };
    let delay_ms = rng.random_range(least_ms..=most_ms);
    slow.retain(|other| (*other == node) != are_all_slow);
    if are_all_slow {
        site.begin(FaultKind::SlowDisk, format!("nodes {slow:?} by {delay_ms} ms, and node {node} is killed"));
    } else {
        site.begin(FaultKind::SlowDisk, format!("node {node} by {delay_ms} ms, after a stall"));
        let tracer = Tracer::attach(site, node, &format!("delay_enter={}", STALL.as_micros()))?;
        let passed = site.pass(STALL).await;
        tracer.detach().await;
        passed?;
    }
    let change = format!("delay_enter={}", delay_ms * 1_000);
    let tracers = slow.iter().map(|node| Tracer::attach(site, *node, &change)).collect::<Result<Vec<_>>>()?;
    if are_all_slow {
        site.cluster.kill(node)?;
    }
    let led = await_steady_leaders(site, slow[0]).await;
    for tracer in tracers {
        tracer.detach().await;
    }
    led
}

/// Waits until, as `node` sees it, every shard has had the same running leader for a while.
async fn await_steady_leaders(site: &mut Site, node: u32) -> Result<()> {
    let (started, mut since, mut before) = (Instant::now(), Instant::now(), None);
    while since.elapsed() < STEADY {
        let view = site.cluster.view(node).await;
        let leaders = view.map(|view| view.shards.iter().map(|shard| (shard.leader, shard.term)).collect::<Vec<_>>());
        let runs = |(leader, _): &(u32, u64)| site.members().contains(leader) && site.cluster.pid(*leader).is_some();
        if leaders != before || !leaders.as_ref().is_some_and(|leaders| leaders.iter().all(runs)) {
            (since, before) = (Instant::now(), leaders);
        }
        if started.elapsed() > site.recovery_max + STEADY {
            let bound = site.recovery_max;
            site.problem(format!(
                "slow disks left shards without steady leaders for {bound:?}; leaders and terms: {before:?}"
            ));
            break;
        }
        site.pass(LEADERS_POLL).await?;
    }
    Ok(())
}

pub(super) async fn error(site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let node = site.draw_node(rng);
    let down = site.draw_hold(rng, DOWN_S);
    site.begin_for(FaultKind::SyncError, format!("node {node}, down"), down);
    let tracer = Tracer::attach(site, node, "error=EIO")?;
    let started = Instant::now();
    let ended = loop {
        // Not with `pass`, which would report the exit as a problem: here the node must exit.
        if let Some(status) = site.cluster.take_ended(node)? {
            break Some(status);
        }
        if started.elapsed() > END_MAX {
            break None;
        }
        tokio::time::sleep(POLL).await;
    };
    let failed = tracer.injected();
    tracer.detach().await;
    match ended {
        Some(status) if status.success() => {
            site.problem(format!("node {node} exited with status 0 even though a disk sync failed"))
        }
        Some(_) => {}
        None if failed == 0 => {
            println!("           node {node} did not sync within {END_MAX:?}, so nothing was tested")
        }
        None => site.problem(format!(
            "node {node} is still running {END_MAX:?} after its disk began to fail ({failed} failed syncs)"
        )),
    }
    site.pass(down).await
}

/// strace attached to a node. Dropping it kills strace, and the node continues.
struct Tracer {
    child: Child,
    log: PathBuf,
}

impl Tracer {
    /// Applies `change` to each sync of the node from now on.
    fn attach(site: &Site, node: u32, change: &str) -> Result<Tracer> {
        let pid = site.cluster.pid(node).with_context(|| format!("node {node} is not running"))?;
        let log = site.cluster.folder().join(format!("strace-{node}.log"));
        let child = Command::new("strace")
            .args(["-f", "-qq", "-e", "trace=fsync,fdatasync", "-e", &format!("inject=fsync,fdatasync:{change}")])
            .args(["-p", &pid.to_string()])
            .arg("-o")
            .arg(&log)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .context("cannot start strace")?;
        Ok(Tracer { child, log })
    }

    fn injected(&self) -> usize {
        std::fs::read_to_string(&self.log).map_or(0, |text| text.matches("(INJECTED)").count())
    }

    /// Ends strace, and waits until it has detached.
    async fn detach(mut self) {
        if let Some(pid) = self.child.id() {
            // strace may have ended with the node.
            let _ = kill(Pid::from_raw(pid as i32), Signal::SIGTERM);
        }
        if tokio::time::timeout(DETACH_MAX, self.child.wait()).await.is_err() {
            let _ = self.child.kill().await;
        }
        let _ = std::fs::remove_file(&self.log);
    }
}
