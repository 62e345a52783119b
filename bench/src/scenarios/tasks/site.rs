//! A cluster and its tasks.
//!
//! Half of the tasks come through PanDA's API. The others have a stored file and a web hook. Each is killed at once, so
//! the cluster ends up with ended tasks, as it would after a month.

use super::calls::{Call, Caller, LISTED_USER, QUEUE};
use crate::args::{Common, Tasks};
use crate::harness::cluster::Target;
use crate::harness::hook::Hook;
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use moso_client::Client;
use moso_proto::object::{Queue, kind};
use moso_proto::view::NodeView;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Tasks of the user whose list is timed. The list is as long in both clusters.
const LISTED: u64 = 20;
/// Tasks that a caller kills at once.
const KILLED: usize = 100;
/// Tasks between two lines about the progress.
const PROGRESS: u64 = 100_000;

pub struct Site<'a> {
    args: &'a Tasks,
    timeout: Duration,
    hook: &'a Hook,
    client: Client,
    panda: Vec<String>,
    /// One of the listed tasks.
    known: u64,
    /// Of the meta group, at the start.
    version: u64,
    /// Tasks so far, and those of them with a web hook.
    made: AtomicU64,
    hooked: AtomicU64,
}

async fn put_queue(client: &Client, reason: &str) -> Result<u64> {
    let queue = Queue { reason: reason.to_owned(), ..Queue::default() };
    Ok(client.put_object(kind::QUEUE, QUEUE, &queue, None).await.context("cannot configure the queue")?.version)
}

impl<'a> Site<'a> {
    pub async fn open(common: &Common, args: &'a Tasks, target: &Target, hook: &'a Hook) -> Result<Site<'a>> {
        let (client, panda, timeout) = (target.client().await?, target.panda_addresses().await, common.timeout);
        put_queue(&client, "").await?;
        let site = Site { args, timeout, hook, client, panda, known: 0, version: 0, made: 0.into(), hooked: 0.into() };
        let (mut caller, mut listed) = (site.caller(0).await?, Vec::new());
        for n in 0..LISTED {
            listed.push(caller.submit_to_panda(LISTED_USER, n).await?);
        }
        let known = listed[0];
        caller.kill(listed).await?;
        Ok(Site { known, version: put_queue(&site.client, "start").await?, ..site })
    }

    /// Opened when needed, because nodes close idle connections.
    pub async fn caller(&self, n: u32) -> Result<Caller> {
        Caller::open(self.client.clone(), &self.panda[n as usize % self.panda.len()], &self.hook.server).await
    }

    pub fn tasks(&self) -> u64 {
        self.made.load(Ordering::Relaxed)
    }

    pub fn hooked(&self) -> u64 {
        self.hooked.load(Ordering::Relaxed)
    }

    pub fn told(&self) -> u64 {
        self.hook.told()
    }

    pub async fn nodes(&self) -> Result<Vec<NodeView>> {
        Ok(self.client.cluster().await?.nodes)
    }

    pub async fn meta_changes(&self) -> Result<u64> {
        // Asking for the version is one change.
        Ok(put_queue(&self.client, "end").await? - self.version - 1)
    }

    /// Returns the id of the task, if the call submits one.
    pub async fn call(&self, caller: &mut Caller, call: Call) -> Result<Option<u64>> {
        match call {
            Call::SubmitToPanda | Call::SubmitOwn => {
                self.submit(caller, |_| call == Call::SubmitToPanda).await.map(Some)
            }
            _ => caller.read(call, self.known, LISTED).await.map(|()| None),
        }
    }

    async fn submit(&self, caller: &mut Caller, to_panda: impl Fn(u64) -> bool) -> Result<u64> {
        let n = self.made.fetch_add(1, Ordering::Relaxed);
        if n > 0 && n.is_multiple_of(PROGRESS) {
            eprintln!("{n} tasks so far");
        }
        let user = format!("user{}", n / 2 % self.args.users);
        if to_panda(n) {
            return caller.submit_to_panda(&user, n).await;
        }
        self.hooked.fetch_add(1, Ordering::Relaxed);
        caller.submit_own(&user, n).await
    }

    /// Submits and kills tasks until there are this many, and waits for their notifications.
    pub async fn fill(&self, tasks: u64) -> Result<()> {
        let since = Instant::now();
        let fill = async |n| {
            let (mut caller, mut live) = (self.caller(n).await?, Vec::new());
            while self.tasks() < tasks {
                live.push(self.submit(&mut caller, |n| n % 2 == 0).await?);
                if live.len() == KILLED {
                    caller.kill(std::mem::take(&mut live)).await?;
                }
            }
            caller.kill(live).await
        };
        try_join_all((0..self.args.callers).map(fill)).await?;
        let rate = self.tasks() as f64 / since.elapsed().as_secs_f64();
        println!("{} tasks, {rate:.0} submitted and killed each second", self.tasks());
        self.await_hook().await
    }

    pub async fn await_hook(&self) -> Result<()> {
        let (mut told, mut since) = (self.told(), Instant::now());
        while told < self.hooked() {
            ensure!(
                since.elapsed() < self.timeout,
                "timed out waiting for task completion notifications: received only {told}"
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
            if self.told() > told {
                (told, since) = (self.told(), Instant::now());
            }
        }
        Ok(())
    }
}
