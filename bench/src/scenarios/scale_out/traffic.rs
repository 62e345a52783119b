//! Submitters and the client crate's workers, in proportion to the nodes. The jobs finish at once.

use crate::args::{Common, ScaleOut};
use crate::harness::check;
use crate::harness::cluster::Target;
use crate::harness::cluster::access::Access;
use crate::harness::load::{Load, make_queues};
use crate::harness::mark::Bodies;
use crate::harness::report::Report;
use crate::harness::run::Run;
use crate::harness::workers::{fleet, shipped};
use anyhow::Result;
use moso_client::{Client, Job};
use moso_proto::object::Queue;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

const QUEUE: &str = "bench";

pub struct Traffic {
    pub run: Arc<Run>,
    /// Tells the submitters to stop. Each holds a receiver until its last submission is acknowledged.
    stop: watch::Sender<()>,
    load: Arc<Load>,
    /// Has a permit for each job that may be submitted before another one runs. Without this bound, the nodes would
    /// spend their budget on a growing backlog.
    window: Arc<Semaphore>,
}

impl Traffic {
    /// Connects all clients. Nothing is submitted before [`start`](Self::start).
    pub async fn connect(common: &Common, args: &ScaleOut, target: &Target, nodes: u32) -> Result<Traffic> {
        let (run, queues) = (Run::new(target.client().await?, None), vec![QUEUE.to_owned()]);
        make_queues(&run, &queues, &Queue::default()).await?;
        let batches_per_s = args.rate.map(|rate| rate * f64::from(nodes) / f64::from(args.batch));
        let load = Load::at_rate(batches_per_s, queues, u32::MAX, args.batch, Bodies::new(common.seed, args.body));
        let (window, stop) = (Arc::new(Semaphore::new(0)), watch::Sender::new(()));
        for number in 0..nodes * args.workers {
            let worker = fleet::worker(&target.client_as(Access::worker).await?, number, args.batch).queue(QUEUE);
            let (shared, window) = (run.clone(), window.clone());
            let handler = move |job: Job| {
                window.add_permits(1);
                shipped::finish(shared.clone(), job)
            };
            run.spawn(shipped::run_with(run.clone(), worker, common.timeout, handler));
        }
        for _ in 0..nodes {
            let client = target.client_as(Access::submitter).await?;
            for _ in 0..args.submitters {
                run.spawn(submit(run.clone(), client.clone(), load.clone(), window.clone(), stop.subscribe()));
            }
        }
        Ok(Traffic { run, stop, load, window })
    }

    /// Keeps up to this many batches between submission and execution.
    pub fn start(&self, batches: u32) {
        self.window.add_permits(batches as usize * self.load.batch as usize);
    }

    /// Lets the load run, and returns early only if it fails.
    pub async fn sustain(&self, seconds: u32) -> Result<()> {
        let _ = timeout(Duration::from_secs(seconds.into()), self.run.stopped()).await;
        self.run.check()
    }

    /// Ends the load. Returns a list of problems, which is empty if every job ended exactly once.
    pub async fn finish(self, common: &Common) -> Result<Vec<String>> {
        let Traffic { run, stop, load, .. } = self;
        stop.send_replace(());
        stop.closed().await;
        run.wait_ended(common.timeout, run.ledger.submitted.get()).await;
        run.end().await?;
        let mut report = Report::new("scale-out", common.seed, run.ledger.submitted.get());
        report.checked(&run.ledger.balance(), &check::count(&run, &load.queues).await?);
        Ok(report.problems)
    }
}

async fn submit(
    run: Arc<Run>,
    client: Client,
    load: Arc<Load>,
    window: Arc<Semaphore>,
    mut stop: watch::Receiver<()>,
) -> Result<()> {
    loop {
        let next = async {
            window.acquire_many(load.batch).await.ok()?.forget();
            load.take(&run).await
        };
        let due = tokio::select! {
            biased;
            _ = stop.changed() => None,
            due = next => due,
        };
        let Some(due) = due else { return Ok(()) };
        run.submit_with(&client, load.submission(run.number, due.batch, due.at_us), due.at_us).await?;
    }
}
