//! `survive`: kills a node while many jobs are running, and checks that each of them runs once and finishes.
//!
//! The jobs run in the client crate's `Worker`, as users' jobs do. Each waits until the run tells it to finish.

use crate::args::{Common, Survive};
use crate::harness::cluster::{Target, on_cluster};
use crate::harness::counter::Counter;
use crate::harness::load::task;
use crate::harness::report::write_json;
use crate::harness::worker::labelled_worker;
use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use moso_client::{Client, Job, JobOutcome, Submission};
use moso_proto::JobState;
use moso_proto::object::{Queue, kind};
use serde::Serialize;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

const SUBMITTERS: usize = 8;
const POLL: Duration = Duration::from_millis(200);

#[derive(Debug, Serialize)]
struct Report {
    jobs: u64,
    /// Time from the kill until every shard had a leader and every worker a session again.
    recovered_s: f64,
    /// Jobs that have finished, by the cluster's count.
    finished: u64,
    /// Jobs that their worker told to stop.
    interrupted: u64,
    /// Starts beyond the first of each job.
    restarted: u64,
    seconds: f64,
    ok: bool,
}

/// What the handlers of all jobs share.
#[derive(Default)]
struct Handlers {
    started: Counter,
    interrupted: Counter,
    finish: watch::Sender<bool>,
}

impl Handlers {
    async fn run(self: Arc<Self>, job: Job) -> JobOutcome {
        self.started.add(1);
        let mut finish = self.finish.subscribe();
        tokio::select! {
            _ = finish.wait_for(|finish| *finish) => JobOutcome::finished(),
            _ = job.stopped() => {
                self.interrupted.add(1);
                JobOutcome::released()
            }
        }
    }
}

pub async fn run(common: &Common, args: &Survive) -> Result<bool> {
    let nodes = common.own_cluster("survive")?.nodes;
    ensure!(nodes >= 3, "a cluster needs at least 3 nodes to survive the loss of one, but --nodes is {nodes}");
    ensure!(common.svg.is_none() && common.hdr.is_none(), "survive has no data for --svg or --hdr: use --json");
    on_cluster(common, async |target| {
        let (client, queue) = (target.client().await?, target.namespace.name("survive"));
        client.put_object(kind::QUEUE, &queue, &Queue::default(), None).await?;
        let trial = Trial { common, args, target, client, queue, handlers: Arc::default(), began: Instant::now() };
        let mut workers = JoinSet::new();
        for number in 0..args.workers {
            let worker = labelled_worker(&target.client().await?).queue(&trial.queue).slots(args.slots as usize);
            let handlers = trial.handlers.clone();
            workers.spawn(worker.name(format!("machine-{number}:1")).run(move |job| handlers.clone().run(job)));
        }
        let report = tokio::select! {
            report = trial.run() => report?,
            Some(ended) = workers.join_next() => bail!("a worker ended early: {:?}", ended??),
        };
        write_json(common, &report)?;
        if common.keep {
            target.restore().await?;
        }
        Ok(report.ok)
    })
    .await
}

struct Trial<'a> {
    common: &'a Common,
    args: &'a Survive,
    target: &'a Target,
    client: Client,
    queue: String,
    handlers: Arc<Handlers>,
    began: Instant,
}

impl Trial<'_> {
    async fn run(&self) -> Result<Report> {
        let Survive { workers, slots, hold } = *self.args;
        let jobs = u64::from(workers) * u64::from(slots);
        self.say(&format!("{workers} workers with {slots} slots each are connected to {}", self.target.describe()));
        let submit = |_| self.client.submit(Submission::new(task(&self.queue)).array(slots));
        let submitted = futures::stream::iter(0..workers).map(submit).buffer_unordered(SUBMITTERS);
        let tasks: Vec<u64> = submitted.map_ok(|reply| reply.task_id).try_collect().await?;
        let running = async || Ok(self.handlers.started.get().saturating_sub(self.handlers.interrupted.get()));
        self.wait_for(jobs, "jobs are running", running).await?;
        self.say(&format!("{jobs} jobs are running at once"));

        let recovered_s = self.kill_a_node().await?.as_secs_f64();
        self.say(&format!("the other nodes have taken over after {recovered_s:.1} s"));
        sleep(hold).await;
        self.say(&format!("{} jobs are still running, and now finish", running().await?));

        self.handlers.finish.send_replace(true);
        let mut finished = 0;
        for task in tasks {
            self.wait_for(slots.into(), "jobs of a task have ended", async || {
                self.count(task, JobState::is_final).await
            })
            .await?;
            finished += self.count(task, |state| state == JobState::Finished).await?;
        }
        let (interrupted, restarted) = (self.handlers.interrupted.get(), self.handlers.started.get() - jobs);
        let (lost, ok) = (jobs - finished, finished == jobs && interrupted + restarted == 0);
        let verdict = if ok { "" } else { "WRONG: " };
        self.say(&format!(
            "{verdict}{finished} jobs finished: {lost} lost, {interrupted} interrupted, {restarted} started twice"
        ));
        Ok(Report {
            jobs,
            recovered_s,
            finished,
            interrupted,
            restarted,
            seconds: self.began.elapsed().as_secs_f64(),
            ok,
        })
    }

    /// Kills the node whose shards have the most running jobs. Returns how long the cluster took to recover.
    async fn kill_a_node(&self) -> Result<Duration> {
        let cluster = self.client.cluster().await?;
        let led = |node: u32| cluster.shards.iter().filter(move |shard| shard.leader == node);
        let victim = cluster.nodes.iter().max_by_key(|node| led(node.id).map(|shard| shard.leased).sum::<u64>());
        let victim = victim.context("the cluster lists no nodes")?;
        self.target.kill(&[victim.id]).await?;
        let (killed, shards) = (Instant::now(), led(victim.id).count());
        self.say(&format!(
            "killed node {}, which led {shards} shards and served {} workers",
            victim.id, victim.sessions
        ));
        self.wait_for(cluster.shards.len() as u64, "shards have a leader", async || {
            let shards = self.client.cluster().await?.shards;
            Ok(shards.iter().filter(|shard| ![0, victim.id].contains(&shard.leader)).count() as u64)
        })
        .await?;
        self.wait_for(self.args.workers.into(), "workers are connected", async || {
            let nodes = self.client.cluster().await?.nodes;
            Ok(nodes.iter().filter(|node| node.id != victim.id).map(|node| node.sessions).sum())
        })
        .await?;
        Ok(killed.elapsed())
    }

    async fn count(&self, task: u64, is_counted: fn(JobState) -> bool) -> Result<u64> {
        let counts = self.client.task(task).await?.counts.into_iter();
        Ok(counts.filter(|count| count.state.parse().is_ok_and(is_counted)).map(|count| u64::from(count.jobs)).sum())
    }

    /// Waits until `count` reaches `goal`. Fails if it does not rise for the time of `--patience`.
    async fn wait_for(&self, goal: u64, what: &str, count: impl AsyncFn() -> Result<u64>) -> Result<()> {
        let (mut most, mut since, timeout) = (0, Instant::now(), self.common.timeout);
        loop {
            let now = count().await?;
            if now >= goal {
                return Ok(());
            } else if now > most {
                (most, since) = (now, Instant::now());
            }
            ensure!(since.elapsed() < timeout, "only {now} of {goal} {what}, with no progress for {timeout:?}");
            sleep(POLL).await;
        }
    }

    fn say(&self, text: &str) {
        println!("{:5.1} s  {text}", self.began.elapsed().as_secs_f64());
    }
}
