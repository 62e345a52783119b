//! Tells Harvester how many workers of each resource type to submit, as PanDA's unified pilot streaming does.

use crate::calls::statics;
use crate::http::args::whole;
use crate::job::spec;
use crate::node::QueueJobs;
use crate::service::PandaService;
use moso_proto::JobState;
use moso_proto::exclusion::State;
use moso_queue::Fault;
use moso_queue::meta::{MetaView, QueueEntry};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// Harvester keeps all its workers under this type of job.
const JOB_TYPE: &str = "managed";
/// The queued workers may have this part of the running ones' cores, percent.
const QUEUED_PERCENT: u64 = 40;
/// So many of a queue's widest workers may always be queued.
const QUEUED_MIN: u64 = 75;
/// So many of them may always be added, because those that are queued may be of a type that no job needs.
const NEW_MIN: u64 = 5;
/// An excluded queue has so many workers queued, for its probes.
const PROBE_WORKERS: u64 = 2;
/// Maximum number of workers in one command. Harvester submits 1,000 in a cycle.
const NEW_MAX: usize = 20_000;
/// Counts of jobs are used again for this many times as long as the counting took: Harvesters ask every few seconds.
const REUSE_FACTOR: u32 = 20;

/// Numbers by resource type.
type ByType = BTreeMap<String, u64>;

/// The workers that Harvesters have reported for a queue.
#[derive(Debug, Default)]
pub struct Workers {
    running: ByType,
    queued: ByType,
}

impl Workers {
    /// Adds one Harvester's statistics: numbers by type of job, resource type and state.
    pub fn add(&mut self, statistics: &Value) {
        let job_types = statistics.as_object().into_iter().flat_map(Map::values);
        for (kind, states) in job_types.filter_map(Value::as_object).flatten() {
            *self.running.entry(kind.clone()).or_default() += count(&states["running"]);
            *self.queued.entry(kind.clone()).or_default() += count(&states["submitted"]) + count(&states["ready"]);
        }
    }
}

/// Whether a Harvester's statistics say that it still has workers to submit.
fn has_orders(statistics: &Value) -> bool {
    let job_types = statistics.as_object().into_iter().flat_map(Map::values);
    job_types.filter_map(Value::as_object).flat_map(Map::values).any(|states| count(&states["to_submit"]) > 0)
}

fn count(value: &Value) -> u64 {
    whole(value).map_or(0, |number| number.clamp(0, u32::MAX.into()) as u64)
}

/// What limits the new workers of a queue.
#[derive(Debug, Default)]
struct Limits {
    /// Cores of a worker for jobs of several cores.
    width: u64,
    /// Jobs that may still start. `None`: any number.
    room: Option<u64>,
    /// Maximum workers by resource type, and under `HIMEM` the cores of all types with much memory.
    by_type: ByType,
}

impl Limits {
    fn cores(&self, kind: &str) -> u64 {
        if kind.starts_with("SCORE") { 1 } else { self.width }
    }

    fn cores_of(&self, workers: &ByType) -> u64 {
        workers.iter().map(|(kind, workers)| workers.saturating_mul(self.cores(kind))).fold(0, u64::saturating_add)
    }

    /// Whether there may be another worker of this type besides these.
    fn allows(&self, kind: &str, all: &ByType) -> bool {
        let large = || all.iter().filter(|(kind, _)| kind.contains("HIMEM")).map(|(k, n)| (k.clone(), *n)).collect();
        let fits_large = |most: &u64| self.cores_of(&large()).saturating_add(self.cores(kind)) <= *most;
        self.by_type.get(kind).is_none_or(|most| all.get(kind).unwrap_or(&0) < most)
            && self.by_type.get("HIMEM").filter(|_| kind.contains("HIMEM")).is_none_or(fits_large)
    }
}

/// The ready jobs of a share.
#[derive(Debug)]
struct Wanted {
    target: f64,
    jobs: ByType,
}

/// The new workers. Ready jobs first take the queued workers of their type. If there cannot be a worker for each job, shares
/// get cores by their targets, and a share's types in turns.
fn new_workers(mut shares: Vec<Wanted>, workers: &Workers, limits: &Limits) -> ByType {
    let (mut free, mut all, mut new) = (workers.queued.clone(), workers.running.clone(), ByType::new());
    free.iter().for_each(|(kind, queued)| *all.entry(kind.clone()).or_default() += queued);
    let target = (limits.cores_of(&workers.running) / 100 * QUEUED_PERCENT).max(QUEUED_MIN * limits.width);
    let mut cores = target.saturating_sub(limits.cores_of(&free)).max(NEW_MIN * limits.width);
    let mut given: Vec<ByType> = vec![ByType::new(); shares.len()];
    for _ in 0..limits.room.unwrap_or(u64::MAX).min(free.values().sum::<u64>().min(1 << 20) + NEW_MAX as u64) {
        let part = |at: usize| (limits.cores_of(&given[at]) + 1) as f64 / shares[at].target;
        let waiting = (0..shares.len()).filter(|&at| !shares[at].jobs.is_empty());
        let Some(at) = waiting.min_by(|&a, &b| part(a).total_cmp(&part(b))).filter(|_| cores > 0) else { break };
        let jobs = &mut shares[at].jobs;
        let turn = jobs.keys().min_by_key(|kind| given[at].get(*kind).unwrap_or(&0) * limits.cores(kind));
        let Some(kind) = turn.cloned() else { break };
        match free.get_mut(&kind).filter(|free| **free > 0) {
            Some(free) => *free -= 1,
            None if limits.allows(&kind, &all) => {
                cores = cores.saturating_sub(limits.cores(&kind));
                [&mut all, &mut new].into_iter().for_each(|workers| *workers.entry(kind.clone()).or_default() += 1);
            }
            None => {
                jobs.remove(&kind);
                continue;
            }
        }
        *given[at].entry(kind.clone()).or_default() += 1;
        jobs.entry(kind).and_modify(|jobs| *jobs -= 1);
        jobs.retain(|_, jobs| *jobs > 0);
    }
    new
}

/// The ready jobs that a queue's pilots could run, and the limits of its workers.
fn wanted(jobs: &[QueueJobs], queue: &QueueEntry, data: &Map<String, Value>, view: &MetaView) -> (Vec<Wanted>, Limits) {
    let mut shares: BTreeMap<u32, ByType> = BTreeMap::new();
    let (mut width, mut running) = (data.get("corecount").map_or(1, count).max(1), 0);
    for jobs in jobs.iter().filter(|jobs| jobs.queue == queue.id) {
        running += jobs.states.iter().filter(|(state, _)| state.is_leased()).map(|(_, jobs)| jobs).sum::<u64>();
        let Some(ready) = jobs.states.get(&JobState::Activated).filter(|_| jobs.can_run) else { continue };
        let kind = match jobs.resource_type.as_str() {
            "" => spec::resource_type(jobs.cores, jobs.memory_mib),
            kind => kind,
        };
        *shares.entry(jobs.share).or_default().entry(kind.to_owned()).or_default() += ready;
        width = width.max(jobs.cores.into());
    }
    let by_type = data.get("uconfig").and_then(|config| config.get("resource_type_limits")?.as_object());
    let by_type = by_type.into_iter().flatten().filter(|(_, most)| whole(most).is_some());
    let limits = Limits {
        width,
        room: Some(queue.queue.max_running).filter(|&most| most > 0).map(|most| most.saturating_sub(running)),
        by_type: by_type.map(|(kind, most)| (kind.clone(), count(most))).collect(),
    };
    // Shares without a target come last, and take turns among themselves.
    let target = |share| view.share_by_id(share).map_or(0.0, |share| share.target).max(1e-9);
    (shares.into_iter().map(|(share, jobs)| Wanted { target: target(share), jobs }).collect(), limits)
}

impl PandaService {
    /// Whether the queue's data leave the number of its workers to the server, and let this Harvester submit them.
    pub fn streams_to(&self, harvester: &str, queue: &QueueEntry) -> bool {
        let data = statics::queue_data(self, queue);
        let text = |field: &str| data.get(field).and_then(Value::as_str).unwrap_or_default();
        text("workflow") == "pull_ups" && ["", harvester].contains(&text("harvester"))
    }

    /// The live jobs by queue, as of a moment ago.
    pub async fn recent_counts(&self) -> Result<Arc<Vec<QueueJobs>>, Fault> {
        let mut last = self.counted.lock().await;
        let start = Instant::now();
        if let Some((_, counts)) = last.as_ref().filter(|(until, _)| start < *until) {
            return Ok(counts.clone());
        }
        let counts = Arc::new(self.node.counts().await?);
        let reuse = (start.elapsed() * REUSE_FACTOR).min(crate::limits::COUNTS_AGE_MAX);
        *last = Some((Instant::now() + reuse, counts.clone()));
        Ok(counts)
    }

    /// The parameters of the command for one of the Harvesters of a queue. `statistics`: its own; `others`: theirs; `rank`: how
    /// many of these come before it. `None`:
    /// it has nothing to do, and knows that.
    pub fn orders(
        &self,
        jobs: &[QueueJobs],
        queue: &QueueEntry,
        statistics: &Value,
        (others, rank): (&[&Value], usize),
    ) -> Option<Value> {
        let mut workers = Workers::default();
        others.iter().chain([&statistics]).for_each(|statistics| workers.add(statistics));
        let view = self.view();
        let (shares, mut limits) = wanted(jobs, queue, &statics::queue_data(self, queue), &view);
        if let Some((_, exclusion)) = view.exclusion(&queue.name, "", self.now_ms()) {
            limits.room = match exclusion.state {
                State::Included => limits.room,
                State::Failing => Some(PROBE_WORKERS),
                _ => Some(0),
            };
        }
        let mut new = new_workers(shares, &workers, &limits);
        if new.is_empty() && !has_orders(statistics) {
            return None;
        }
        // Parts are rounded up, in case one Harvester cannot submit, but together they must keep within a limit.
        let (count, later) = (others.len() as u64 + 1, limits.room.map_or(0, |_| rank as u64));
        new.values_mut().for_each(|workers| *workers = workers.saturating_sub(later).div_ceil(count));
        workers.queued.into_keys().for_each(|kind| _ = new.entry(kind).or_default());
        new.remove("ANY");
        Some(json!({ JOB_TYPE: new }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by_type<const N: usize>(numbers: [(&str, u64); N]) -> ByType {
        numbers.into_iter().map(|(kind, number)| (kind.to_owned(), number)).collect()
    }

    fn share<const N: usize>(target: f64, jobs: [(&str, u64); N]) -> Wanted {
        Wanted { target, jobs: by_type(jobs) }
    }

    #[test]
    fn each_ready_job_gets_a_worker_unless_one_is_queued() {
        let workers =
            Workers { queued: by_type([("SCORE", 4), ("MCORE_HIMEM", 9)]), running: by_type([("SCORE", 50)]) };
        let shares = || vec![share(1.0, [("SCORE", 3), ("MCORE", 2)]), share(1.0, [("SCORE", 4)])];
        let limits = Limits { width: 8, ..Limits::default() };
        assert_eq!(new_workers(shares(), &workers, &limits), by_type([("SCORE", 3), ("MCORE", 2)]));
        assert!(new_workers(shares(), &workers, &Limits { room: Some(0), ..limits }).is_empty());
    }

    #[test]
    fn scarce_cores_go_to_shares_by_their_targets() {
        let shares = vec![share(3.0, [("MCORE", 1_000_000)]), share(1.0, [("SCORE", 1_000_000)])];
        let workers = Workers { running: by_type([("MCORE", 1_000)]), ..Workers::default() };
        let new = new_workers(shares, &workers, &Limits { width: 8, ..Limits::default() });
        assert_eq!(new, by_type([("MCORE", 300), ("SCORE", 800)]));
    }

    #[test]
    fn the_limits_of_resource_types_count_the_workers_that_exist() {
        let shares = vec![share(1.0, [("SCORE", 50), ("MCORE_HIMEM", 50)])];
        let workers = Workers { running: by_type([("SCORE", 7), ("SCORE_HIMEM", 4)]), ..Workers::default() };
        let limits = Limits { width: 8, room: None, by_type: by_type([("SCORE", 10), ("HIMEM", 21)]) };
        assert_eq!(new_workers(shares, &workers, &limits), by_type([("SCORE", 3), ("MCORE_HIMEM", 2)]));
    }
}
