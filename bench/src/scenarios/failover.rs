//! Measures how held jobs fare when nodes are killed: how long no lease is granted, when all leases are confirmed
//! again, and whether any was lost.

use crate::harness::cluster::Target;
use crate::harness::load::{Load, finish_all, make_queues};
use crate::harness::mark::Bodies;
use crate::harness::report::{Failover, Report};
use crate::harness::run::Run;
use crate::harness::workers::holders::Holders;
use anyhow::{Context, Result, bail, ensure};
use moso_proto::health::Status;
use moso_proto::object::Queue;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The queue for jobs that are submitted during the faults.
pub const QUEUE: &str = "bench-probe-1";
/// Single jobs submitted per second, so that every shard has some to lease.
const PROBES_PER_S: u64 = 300;
/// Submissions to shards without a leader block their streams; the others need streams of their own.
const STREAMS: u32 = 2_048;
const WORKERS: usize = 16;
/// Time before each fault.
const CALM: Duration = Duration::from_secs(3);
/// How long a killed node stays down after the cluster has recovered without it.
const DOWN: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(5);
const BODY: usize = 64;

pub struct FailoverTest<'a> {
    pub target: &'a Target,
    pub run: &'a Arc<Run>,
    pub timeout: Duration,
    pub holders: &'a Holders,
}

impl FailoverTest<'_> {
    /// Kills the node that leads most shards, and later all nodes at once. Returns the number of jobs submitted
    /// meanwhile.
    pub async fn measure(self, report: &mut Report, say: impl Fn(String)) -> Result<u64> {
        let run = self.run;
        let queues = vec![self.target.namespace.name(QUEUE)];
        make_queues(run, &queues, &Queue::default()).await?;
        for index in 0..WORKERS {
            run.spawn(finish_all(run.clone(), index, queues.clone(), 10));
        }
        let load = Load::new(queues, u32::MAX, 1, Bodies::new(report.seed, BODY));
        let Status { cluster: view, open_shards: shards, .. } =
            run.client.status().await.context("cannot reach the cluster")?;
        // Other shards open while leaders move, but the probes must go on to those that are watched.
        load.set_shards(shards.clone());
        let (stop, sent) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
        let probes = {
            let (number, begin_us, stop, sent) = (run.number, run.now_us(), stop.clone(), sent.clone());
            let probes = (0..u32::MAX).take_while(move |_| !stop.load(Relaxed)).map(move |batch| {
                sent.fetch_add(1, Relaxed);
                let due_us = begin_us + u64::from(batch) * 1_000_000 / PROBES_PER_S;
                (due_us, load.submission(number, batch, due_us))
            });
            run.submit_when_due(STREAMS, probes)
        };
        let counted = || view.shards.iter().filter(|shard| shard.shard == 0 || shards.contains(&shard.shard));
        let leads = |node: u32| counted().filter(|shard| shard.leader == node).count();
        let all: Vec<u32> = view.nodes.iter().map(|node| node.id).collect();
        let leader = all.iter().copied().max_by_key(|&node| leads(node)).context("the cluster has no nodes")?;
        let first = format!("leader of {} killed", leads(leader));
        for (killed, nodes) in [(first, vec![leader]), ("all nodes killed".to_owned(), all)] {
            say(format!("{killed}: nodes {nodes:?}"));
            report.failovers.push(self.fail(killed, &nodes, &shards).await?);
        }
        stop.store(true, Relaxed);
        let ended = run.wait_until(self.timeout, |_| Arc::strong_count(&probes) == 1).await;
        ensure!(ended, "submissions are still in progress after {:?}", self.timeout);
        Ok(u64::from(sent.load(Relaxed)))
    }

    async fn fail(&self, killed: String, nodes: &[u32], shards: &[u16]) -> Result<Failover> {
        let run = self.run;
        tokio::time::sleep(CALM).await;
        let lost = run.leases_lost.get();
        let all = nodes.len() > 1;
        let (began, began_us) = (Instant::now(), run.now_us());
        run.flow.begin(began_us);
        self.target.kill(nodes).await?;
        let are_confirmed = self.holders.begin_check();
        let mut ready_s = if all { self.restart().await? } else { 0.0 };
        let mut leases_live_s = None;
        while leases_live_s.is_none() || !run.flow.all_came(shards, began_us) {
            leases_live_s = leases_live_s.or_else(|| are_confirmed().then(|| began.elapsed().as_secs_f64()));
            ensure!(!run.is_stopped(), "the load stopped before the cluster recovered");
            if began.elapsed() > self.timeout {
                let silent_s = run.flow.silence_s(shards, run.now_us()).1;
                bail!(
                    "the cluster did not recover within {:?} ({killed}): {} leases were confirmed, and one shard \
                     granted no leases for {silent_s:.1} s",
                    self.timeout,
                    if leases_live_s.is_some() { "all" } else { "not all" }
                );
            }
            tokio::time::sleep(POLL).await;
        }
        let (no_lease_any_s, no_lease_worst_s) = run.flow.silence_s(shards, run.now_us());
        if !all {
            tokio::time::sleep(DOWN).await;
            ready_s = self.restart().await?;
        }
        let leases_lost = run.leases_lost.get() - lost;
        let leases_live_s = leases_live_s.unwrap_or_default();
        Ok(Failover { killed, no_lease_any_s, no_lease_worst_s, leases_live_s, ready_s, leases_lost })
    }

    async fn restart(&self) -> Result<f64> {
        let started = Instant::now();
        self.target.restore().await?;
        Ok(started.elapsed().as_secs_f64())
    }
}
