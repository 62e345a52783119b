//! The workers of `running`, and how to tell that their leases are confirmed.

use crate::harness::ledger::Ending;
use crate::harness::mark::Mark;
use crate::harness::measure::histogram::Step;
use crate::harness::run::Run;
use crate::harness::workers::fleet::Handlers;
use crate::harness::workers::lease_check::Checks;
use anyhow::{Result, ensure};
use moso_client::v1::Outcome;
use moso_client::{Job, Worker};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;

pub enum Holders {
    /// The client crate's `Worker`s.
    Shipped(Arc<Handlers>),
    /// Sessions that send more heartbeats than a queue can ask for.
    Flooding { checks: Checks, sessions: u32 },
}

impl Holders {
    /// Returns a function that says whether all leases were confirmed after this call.
    pub fn begin_check(&self) -> Box<dyn Fn() -> bool + '_> {
        match self {
            Holders::Shipped(handlers) => {
                let since = Instant::now();
                Box::new(move || handlers.are_confirmed_since(since))
            }
            Holders::Flooding { checks, sessions } => {
                let goal = checks.passed.get() + u64::from(*sessions);
                checks.start();
                Box::new(move || checks.passed.get() >= goal)
            }
        }
    }
}

/// Holds jobs until the handlers finish, and enters them in the run's ledger.
pub async fn hold_with(worker: Worker, handlers: Arc<Handlers>, run: Arc<Run>) -> Result<()> {
    let (handle, mut finish, ended) = (worker.handle(), handlers.finish.subscribe(), Arc::new(Mutex::new(Vec::new())));
    let mut working = std::pin::pin!(worker.run(|job: Job| {
        let (handlers, run, ended) = (handlers.clone(), run.clone(), ended.clone());
        async move {
            let (id, mark) = (job.id, Mark::of(&job.body));
            mark.inspect(|mark| run.latencies.record(Step::Dispatch, mark.intended_us, run.now_us()));
            run.ledger.leases.add(1);
            run.hold(1);
            let outcome = handlers.run(job, std::future::pending()).await;
            run.release(1);
            match outcome.outcome() {
                Outcome::Finished => ended.lock().extend(mark.map(|mark| (id, mark, run.now_us()))),
                _ => run.leases_lost.add(1),
            }
            outcome
        }
    }));
    let drain_until_stopped = async {
        tokio::select! {
            _ = finish.wait_for(|finish| *finish) => handle.drain(),
            () = run.stopped() => {}
        }
        run.stopped().await;
    };
    let refused = tokio::select! {
        report = &mut working => report?.refused,
        () = drain_until_stopped => return Ok(()),
    };
    ensure!(refused == 0, "the cluster rejected {refused} results from a worker");
    // A worker tells only by its return that its results are recorded.
    ended.lock().iter().for_each(|(id, mark, due_us)| run.ended(*id, mark, Ending::Finished, *due_us, run.now_us()));
    Ok(())
}
