//! Finds the queues whose ready jobs will not start by themselves, and says why.

use crate::text;
use futures::future::try_join_all;
use moso_client::{Client, Code, Error};
use moso_proto::object::{Queue, QueueState, kind};
use moso_proto::pool::is_pool;
use moso_proto::v1::{Explanation, ListRequest, Selector, WaitCause, WorkersRequest};
use moso_proto::view::{Cluster, QueueView};
use moso_proto::{JobState, ListOrder};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::HashSet;

/// Maximum number of queues that are named for the same reason, and of those of which a job is examined.
const NAMED: usize = 5;
/// Maximum number of workers among which those of a queue are looked for.
const WORKERS_MAX: u32 = 1_000;

#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Wait {
    pub text: String,
    /// Empty: it is about several.
    pub queue: String,
    /// The job that was examined; 0: none.
    pub job: u64,
}

/// The live jobs and workers of all queues.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Totals {
    pub running: u64,
    pub ready: u64,
    /// Scheduled, retrying, waiting or held.
    pub deferred: u64,
    pub workers: u64,
    pub nodes: usize,
    pub nodes_up: usize,
}

impl Totals {
    pub fn of(cluster: &Cluster) -> Totals {
        let sum = |of: fn(&moso_proto::view::ShardView) -> u64| cluster.shards.iter().map(of).sum::<u64>();
        let (running, ready) = (sum(|shard| shard.leased), sum(|shard| shard.ready));
        let up = || cluster.nodes.iter().filter(|node| node.up);
        Totals {
            running,
            ready,
            deferred: sum(|shard| shard.live).saturating_sub(running + ready),
            workers: up().map(|node| node.sessions).sum(),
            nodes: cluster.nodes.len(),
            nodes_up: up().count(),
        }
    }
}

/// What a queue's state keeps from its jobs, such as `paused (cooling)`. `None`: it gives them to workers.
fn closed(queue: &Queue) -> Option<String> {
    let Queue { state, reason, .. } = queue.clone().at(text::now_ms());
    let reason = if reason.is_empty() { reason } else { format!(" ({reason})") };
    matches!(state, QueueState::Paused | QueueState::Offline).then(|| format!("{state:?}").to_lowercase() + &reason)
}

fn wait(jobs: u64) -> String {
    text::plural(jobs, "job waits", "jobs wait")
}

/// A sentence for each queue, or one for all if they are many.
fn told(queues: &[(&QueueView, String)], of_all: &str) -> Vec<Wait> {
    if queues.len() > NAMED {
        let jobs = queues.iter().map(|(queue, _)| queue.ready).sum();
        return vec![Wait {
            text: format!("{} in {} queues{of_all}.", wait(jobs), queues.len()),
            queue: String::new(),
            job: 0,
        }];
    }
    let one = |(queue, why): &(&QueueView, String)| Wait {
        text: format!("{} in {}{why}.", wait(queue.ready), queue.queue),
        queue: queue.queue.clone(),
        job: 0,
    };
    queues.iter().map(one).collect()
}

pub async fn find(client: &Client, cluster: &Cluster) -> Result<Vec<Wait>, Error> {
    const IDLE: &str = ", but no worker is requesting them";
    let with_jobs: Vec<&QueueView> = cluster.queues.iter().filter(|queue| queue.ready > 0).collect();
    if with_jobs.is_empty() {
        return Ok(Vec::new());
    }
    let objects = client.find_objects::<Queue>(kind::QUEUE).await?;
    let (mut shut, mut idle, mut others) = (Vec::new(), Vec::new(), Vec::new());
    for queue in with_jobs {
        match objects.iter().find(|(name, _)| *name == queue.queue).and_then(|(_, object)| closed(object)) {
            Some(state) => shut.push((queue, format!(", which is {state}"))),
            None if !is_pool(&queue.queue) && queue.leased + queue.waiting_workers == 0 => {
                idle.push((queue, IDLE.to_owned()))
            }
            None => others.push(queue),
        }
    }
    // A worker with short jobs may have none just now, and not be waiting either.
    if !idle.is_empty()
        && let Ok(list) = client.workers(WorkersRequest { limit: WORKERS_MAX, ..WorkersRequest::default() }).await
    {
        let served: HashSet<&String> =
            list.workers.iter().filter(|worker| !worker.silent).flat_map(|worker| &worker.queues).collect();
        others.extend(idle.extract_if(.., |(queue, _)| served.contains(&queue.queue)).map(|(queue, _)| queue));
    }
    // Jobs that wait beside workers that wait too are the most likely to be stuck.
    others.sort_by_key(|queue| Reverse((queue.waiting_workers > 0, queue.leased == 0, queue.ready)));
    let either = async |queue| match examine(client, queue, ListOrder::ByShard).await? {
        None => examine(client, queue, ListOrder::Newest).await,
        first => Ok(first),
    };
    let examined = try_join_all(others.into_iter().take(NAMED).map(either)).await?;
    Ok([told(&shut, " that are paused or offline"), told(&idle, IDLE), examined.into_iter().flatten().collect()]
        .concat())
}

/// A sentence if workers have fallen silent.
pub async fn silent_workers(client: &Client) -> Option<String> {
    let silent = client.workers(WorkersRequest { limit: 1, ..WorkersRequest::default() }).await.ok()?.silent;
    (silent > 0).then(|| format!("{} stopped responding", text::counted(silent, "worker")))
}

/// Whether lists can be had. They need every shard, and would only wait for one that has no leader.
pub fn can_list(cluster: &Cluster) -> bool {
    cluster.shards.iter().all(|shard| shard.leader > 0)
}

/// Whether something keeps a job from every worker. One queue of a pool is enough.
pub fn is_stuck(explanation: &Explanation) -> bool {
    // A task at its limit runs as its owner intends.
    let goes_on = [WaitCause::None, WaitCause::Turn, WaitCause::Outranked, WaitCause::TaskLimit];
    explanation.state == JobState::Activated.name() && !goes_on.contains(&explanation.cause())
}

/// Whether a ready job lacks an open queue or a fitting worker. Under a cap, it would only wait for its turn.
pub fn has_no_place(explanation: &Explanation) -> bool {
    is_stuck(explanation)
        && matches!(explanation.cause(), WaitCause::QueueClosed | WaitCause::NoWorkers | WaitCause::NoFittingWorker)
}

/// What the known workers lack for a job, if none of them could run it once its time has come.
pub fn fits_no_worker(explanation: &Explanation) -> Option<&str> {
    explanation.state.parse().ok().filter(|state: &JobState| !state.is_final() && !state.is_leased())?;
    // A queue of a pool counts only if it decides the verdict, because another one may take the job.
    let mut gates = explanation.gates.iter().filter(|gate| !gate.passed && gate.queue.is_empty());
    let of_queue = gates.find(|gate| gate.cause() == WaitCause::NoFittingWorker).map(|gate| &*gate.detail);
    of_queue.or((explanation.cause() == WaitCause::NoFittingWorker).then_some(&*explanation.verdict))
}

/// `order` chooses the job. One that fits no worker is left over when the others have run, or was just submitted.
async fn examine(client: &Client, queue: &QueueView, order: ListOrder) -> Result<Option<Wait>, Error> {
    let states = vec![JobState::Activated.to_string()];
    let selector = Some(Selector { queue: queue.queue.clone(), states, ..Selector::default() });
    let explained = async {
        let page = client.list_jobs(ListRequest::first_page(selector, order, 1)).await?;
        let Some(job) = page.jobs.first() else { return Ok(None) };
        client.explain(job.job_id).await.map(Some)
    };
    let explanation = match explained.await {
        // The queue may be gone, or its shard without a leader, which is a problem that is named by itself.
        Err(error) if error.code() == Some(Code::NotFound) || error.is_retryable() => None,
        explained => explained?,
    };
    Ok(explanation.filter(is_stuck).map(|Explanation { job_id, verdict, .. }| Wait {
        text: format!("Job {job_id} in {} cannot start: {verdict}.", queue.queue),
        queue: queue.queue.clone(),
        job: job_id,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::v1::Gate;

    fn ready(cause: WaitCause) -> Explanation {
        // A cap whose name reads like another cause must not be taken for that one.
        let verdict = "no worker at Q is paused".into();
        Explanation { state: "activated".into(), cause: cause.into(), verdict, ..Explanation::default() }
    }

    #[test]
    fn only_the_cause_decides_whether_a_job_is_stuck() {
        let judged = |cause| {
            let explanation = ready(cause);
            [is_stuck(&explanation), has_no_place(&explanation), fits_no_worker(&explanation).is_some()]
        };
        assert_eq!([WaitCause::Turn, WaitCause::TaskLimit].map(judged), [[false; 3]; 2]);
        assert_eq!(judged(WaitCause::Cap), [true, false, false]);
        assert_eq!(judged(WaitCause::QueueClosed), [true, true, false]);
        assert_eq!(judged(WaitCause::NoFittingWorker), [true; 3]);
    }

    #[test]
    fn one_queue_of_a_pool_may_lack_fitting_workers() {
        let warns = |queue: &str| {
            let gate = Gate { cause: WaitCause::NoFittingWorker.into(), queue: queue.into(), ..Gate::default() };
            fits_no_worker(&Explanation { gates: vec![gate], ..ready(WaitCause::TaskLimit) }).is_some()
        };
        assert_eq!(["", "A"].map(warns), [true, false]);
    }
}
