//! Submitters and the client crate's workers, in proportion to the nodes. The jobs finish at once.

use crate::args::{Common, ScaleOut};
use crate::harness::check;
use crate::harness::cluster::Target;
use crate::harness::cluster::access::Access;
use crate::harness::ledger::Ending;
use crate::harness::load::{Load, make_queues};
use crate::harness::mark::Bodies;
use crate::harness::report::Report;
use crate::harness::run::Run;
use crate::harness::workers::fleet;
use anyhow::{Context, Result};
use moso_client::{Client, Job, JobOutcome, Worker};
use moso_proto::object::Queue;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

const QUEUE: &str = "bench";

pub struct Traffic {
    pub run: Arc<Run>,
    /// Each submitter holds a clone until it ends.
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
        let window = Arc::new(Semaphore::new(0));
        for number in 0..nodes * args.workers {
            let worker = fleet::worker(&target.client_as(Access::worker).await?, number, args.batch).queue(QUEUE);
            run.spawn(work(run.clone(), worker, window.clone(), common.timeout));
        }
        for _ in 0..nodes {
            let client = target.client_as(Access::submitter).await?;
            for _ in 0..args.submitters {
                run.spawn(submit(run.clone(), client.clone(), load.clone(), window.clone()));
            }
        }
        Ok(Traffic { run, load, window })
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
        let Traffic { run, load, window } = self;
        window.close();
        run.wait_until(common.timeout, |_| Arc::strong_count(&load) == 1).await;
        run.wait_ended(common.timeout, run.ledger.submitted.get()).await;
        run.end().await?;
        let mut report = Report::new("scale-out", common.seed, run.ledger.submitted.get());
        report.checked(&run.ledger.balance(), &check::count(&run, &load.queues).await?);
        Ok(report.problems)
    }
}

async fn submit(run: Arc<Run>, client: Client, load: Arc<Load>, window: Arc<Semaphore>) -> Result<()> {
    while let Ok(permits) = window.acquire_many(load.batch).await {
        permits.forget();
        let Some(due) = load.take(&run).await else { break };
        run.submit_with(&client, load.submission(run.number, due.batch, due.at_us), due.at_us).await?;
    }
    Ok(())
}

/// Runs a worker until the run stops and the worker's results are recorded.
async fn work(run: Arc<Run>, worker: Worker, window: Arc<Semaphore>, patience: Duration) -> Result<()> {
    let (handle, for_jobs) = (worker.handle(), run.clone());
    let mut working = pin!(worker.run(move |job: Job| {
        let (run, window, id) = (for_jobs.clone(), window.clone(), job.id);
        async move {
            // A handler does not see acknowledgements. The cluster's count confirms them at the end.
            run.ledger.accepted(id, Ending::Finished);
            window.add_permits(1);
            JobOutcome::finished()
        }
    }));
    tokio::select! {
        ended = &mut working => return ended.map(drop).context("a worker failed"),
        () = run.stopped() => handle.abort(),
    }
    timeout(patience, working).await.context("a worker could not report its results within --patience")??;
    Ok(())
}
