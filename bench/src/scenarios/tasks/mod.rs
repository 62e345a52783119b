//! `tasks`: whether a call costs more when the cluster knows a million tasks than when it knows a thousand.
//!
//! Half of the tasks come through PanDA's API. The others have a stored file and a web hook. Each is killed at once, so
//! the cluster ends up with ended tasks, as it would after a month.

mod calls;

use crate::args::{Common, Tasks};
use crate::harness::cluster::{Target, await_steps, until_interrupted};
use crate::harness::histogram::Times;
use crate::harness::hook::Hook;
use crate::harness::report::write_json;
use anyhow::{Context, Result, ensure};
use calls::{Call, Caller, QUEUE};
use futures::future::try_join_all;
use moso_client::Client;
use moso_proto::object::{Queue, kind};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Tasks of the user whose list is timed. The list is as long at the end as at the start.
const LISTED: u64 = 20;

struct Bench<'a> {
    common: &'a Common,
    args: &'a Tasks,
    client: Client,
    callers: Vec<tokio::sync::Mutex<Caller>>,
    hook: Hook,
    /// Tasks so far, and those of them with a web hook.
    made: AtomicU64,
    hooked: AtomicU64,
}

/// `true`: every task with a web hook was reported, and the meta group has not changed.
pub async fn run(common: &Common, args: &Tasks) -> Result<bool> {
    ensure!(common.connect.is_empty() && !common.tls, "`tasks` starts a cluster of its own, without certificates");
    let hook = Hook::start().await?;
    let target = Target::open_with(common, vec![("MOSO_NODE_NOTIFY".to_owned(), hook.server.clone())]).await?;
    let done = until_interrupted(measure(common, args, &target, hook)).await;
    let closed = target.close(common.keep && done.is_ok()).await;
    done.and_then(|ok| closed.map(|()| ok))
}

async fn measure(common: &Common, args: &Tasks, target: &Target, hook: Hook) -> Result<bool> {
    let (client, addresses) = (target.client().await?, target.panda_addresses().await);
    client.put_object(kind::QUEUE, QUEUE, &Queue::default(), None).await.context("queue")?;
    await_steps(&client, common.timeout).await?;
    let open = |address| Caller::open(client.clone(), address, &hook.server);
    let callers =
        try_join_all(addresses.iter().cycle().take(args.callers as usize).map(|address| open(address))).await?;
    let callers = callers.into_iter().map(Into::into).collect();
    let bench = Bench { common, args, client, callers, hook, made: 0.into(), hooked: 0.into() };
    let mut listed = Vec::new();
    for n in 0..LISTED {
        listed.push(bench.callers[0].lock().await.submit_to_panda(calls::LISTED_USER, n).await?);
    }
    bench.callers[0].lock().await.kill(listed.clone()).await?;
    let version = bench.meta_version().await?;
    let mut rounds = Vec::new();
    for tasks in [args.first, args.tasks] {
        bench.fill(tasks).await?;
        rounds.push(bench.round(listed[0]).await?);
    }
    // Asking for the version is one change.
    let meta_changes = bench.meta_version().await? - version - 1;
    let (told, hooked) = (bench.hook.told(), bench.hooked.load(Ordering::Relaxed));
    let ok = told >= hooked && meta_changes == 0;
    println!("{told} of {hooked} ends were reported; the meta group has changed {meta_changes} times");
    write_json(
        common,
        &json!({"command": "tasks", "rounds": rounds, "told": told, "meta_changes": meta_changes, "ok": ok}),
    )?;
    Ok(ok)
}

impl Bench<'_> {
    async fn meta_version(&self) -> Result<u64> {
        let queue = Queue { reason: self.made.load(Ordering::Relaxed).to_string(), ..Queue::default() };
        Ok(self.client.put_object(kind::QUEUE, QUEUE, &queue, None).await.context("queue")?.version)
    }

    /// Submits one more task, and returns its id.
    async fn submit(&self, caller: &mut Caller, to_panda: impl Fn(u64) -> bool) -> Result<u64> {
        let n = self.made.fetch_add(1, Ordering::Relaxed);
        let user = format!("user{}", n / 2 % self.args.users);
        if to_panda(n) {
            return caller.submit_to_panda(&user, n).await;
        }
        self.hooked.fetch_add(1, Ordering::Relaxed);
        caller.submit_own(&user, n).await
    }

    /// Submits and kills tasks until there are this many, and waits for their notifications.
    async fn fill(&self, tasks: u64) -> Result<()> {
        let (since, before) = (Instant::now(), self.made.load(Ordering::Relaxed));
        let fill = async |caller: &tokio::sync::Mutex<Caller>| {
            let (mut caller, mut live) = (caller.lock().await, Vec::new());
            while self.made.load(Ordering::Relaxed) < tasks {
                live.push(self.submit(&mut caller, |n| n % 2 == 0).await?);
                if live.len() == 100 {
                    caller.kill(std::mem::take(&mut live)).await?;
                }
            }
            caller.kill(live).await
        };
        try_join_all(self.callers.iter().map(fill)).await?;
        let rate = (self.made.load(Ordering::Relaxed) - before) as f64 / since.elapsed().as_secs_f64();
        println!("{} tasks, {rate:.0} submitted and killed each second", self.made.load(Ordering::Relaxed));
        self.await_hook().await
    }

    async fn await_hook(&self) -> Result<()> {
        let (mut told, mut since) = (0, Instant::now());
        while told < self.hooked.load(Ordering::Relaxed) {
            ensure!(since.elapsed() < self.common.timeout, "only {told} ends were reported");
            tokio::time::sleep(Duration::from_millis(100)).await;
            if self.hook.told() > told {
                (told, since) = (self.hook.told(), Instant::now());
            }
        }
        Ok(())
    }

    /// The nodes' CPU time so far in µs, and the memory of their jobs and tasks.
    async fn used(&self) -> Result<(u64, u64)> {
        tokio::time::sleep(self.common.settle).await;
        let nodes = self.client.cluster().await?.nodes;
        Ok((nodes.iter().map(|node| node.cpu_us).sum(), nodes.iter().map(|node| node.job_bytes).sum()))
    }

    /// Times each kind of call, one call after the other.
    async fn round(&self, known: u64) -> Result<Value> {
        let (tasks, (_, task_bytes)) = (self.made.load(Ordering::Relaxed), self.used().await?);
        let mut round = json!({"tasks": tasks, "task_bytes": task_bytes});
        println!("  memory of jobs and tasks: {task_bytes} bytes on all nodes");
        let mut caller = self.callers[0].lock().await;
        for call in Call::ALL {
            let (times, mut live, (before, _)) = (Times::default(), Vec::new(), self.used().await?);
            for _ in 0..self.args.samples {
                let since = Instant::now();
                match call {
                    Call::SubmitToPanda | Call::SubmitOwn => {
                        live.push(self.submit(&mut caller, |_| call == Call::SubmitToPanda).await?)
                    }
                    _ => caller.read(call, known, LISTED).await?,
                }
                times.record(since.elapsed());
            }
            let cpu_us = self.used().await?.0.saturating_sub(before) as f64 / f64::from(self.args.samples);
            let p50_ms = times.spread().p50_ms;
            println!("  {:14} {cpu_us:7.0} µs of all nodes' CPU, p50 {p50_ms:.2} ms", call.name());
            round[call.name()] = json!({"cpu_us": cpu_us, "p50_ms": p50_ms});
            caller.kill(live).await?;
            self.await_hook().await?;
        }
        Ok(round)
    }
}
