//! Which queues could run the live jobs, and how many of a pool's jobs each of them should expect.

use super::router::Router;
use crate::local_shards::calls::{Classes, CountClasses, CountClassesIn, EncodedClass, Read};
use crate::local_shards::query::ShardCall;
use futures::future::try_join_all;
use moso_proto::queue_data::WORK_DIR_MB;
use moso_proto::{JobState, pilot};
use moso_queue::dispatch::caps::Capped;
use moso_queue::dispatch::demand::QueueJobs;
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::dispatch::pick::offer_at;
use moso_queue::dispatch::usage::Usage;
use moso_queue::meta::{MetaView, QueueEntry};
use moso_queue::{ClassKey, Fault};
use std::collections::BTreeMap;

/// A queue gets a part of its pools' jobs as if it ran this many more than it does, so that an empty one can fill.
const IDLE_JOBS: u64 = 100;

/// Queues far from the input of jobs expect one in this many of them, besides those that the near ones do. They need some
/// pilots, to take over if the near ones start nothing.
const FAR_ONE_IN: u64 = 10;

/// Numbers of jobs by state.
pub type States = BTreeMap<JobState, u64>;
/// The live jobs of all shards. The classes have owner and group only if they are under a cap.
pub type LiveClasses = BTreeMap<ClassKey, States>;

fn add_states(all: &mut LiveClasses, class: ClassKey, states: Vec<(JobState, u32)>) {
    let sums = all.entry(class).or_default();
    states.into_iter().for_each(|(state, jobs)| *sums.entry(state).or_default() += u64::from(jobs));
}

impl Router {
    pub async fn live_classes(&self) -> Result<LiveClasses, Fault> {
        self.classes(&CountClasses {}).await
    }

    /// The ready jobs that their caps would let start at these queues, on a worker with this offer and of any size.
    pub async fn ready_for(
        &self,
        queues: &[u32],
        offer: &WorkerOffer,
        meta: &MetaView,
    ) -> Result<Vec<(ClassKey, u64)>, Fault> {
        let (now_ms, usage) = (self.node_state.clock.wall_ms(), self.node_state.accounting.usage().clone());
        let queues: Vec<_> =
            queues.iter().filter_map(|&id| Some((meta.queue_by_id(id)?, meta.sources(id, now_ms)))).collect();
        let sources = queues.iter().flat_map(|(_, sources)| sources).copied().collect();
        let (mut ready, mut free, mut started) = (Vec::new(), BTreeMap::new(), BTreeMap::<u32, u64>::new());
        for (class, states) in self.classes(&CountClassesIn { queues: sources, owner: offer.owner.to_string() }).await?
        {
            let any_size = WorkerOffer { remaining_s: 0, counts: class.counts(), ..offer.with(Default::default()) };
            let takes = |(queue, sources): &&(&QueueEntry, Vec<u32>)| {
                let fits = |offer: WorkerOffer| offer.mismatch_at(queue, &class).is_none();
                sources.contains(&class.queue) && offer_at(queue, any_size.clone(), now_ms).is_some_and(fits)
            };
            let Some((queue, _)) = queues.iter().find(takes) else { continue };
            let mut jobs = states.get(&JobState::Activated).copied().unwrap_or(0);
            let started =
                started.entry(queue.id).or_insert_with(|| usage.queue_leased.get(&queue.id).copied().unwrap_or(0));
            if queue.queue.max_running > 0 {
                jobs = jobs.min(queue.queue.max_running.saturating_sub(*started));
            }
            jobs = within_caps(&class, jobs, meta, &usage, &mut free);
            *started += jobs;
            ready.extend((jobs > 0).then_some((class, jobs)));
        }
        Ok(ready)
    }

    async fn classes(&self, call: &(impl ShardCall<Reply = Classes> + Read)) -> Result<LiveClasses, Fault> {
        let replies = try_join_all(self.node_state.shards.iter().map(|slot| self.query(slot.shard, call))).await?;
        let mut all = LiveClasses::new();
        for (EncodedClass(class), states) in replies.into_iter().flatten() {
            add_states(&mut all, class, states);
        }
        Ok(all)
    }
}

/// Whether a queue gives leases, and its description suits these jobs.
fn could_run(queue: &QueueEntry, class: &ClassKey, now_ms: u64) -> bool {
    let mut offer = WorkerOffer::declared(queue, class);
    if *class.body_type == *pilot::BODY_TYPE {
        if class.queue != queue.id && queue.site.is_too_small(class) || queue.site.refuses(class, queue.id) {
            return false;
        }
        // As in dispatch: the pilots that Harvester starts for such jobs have their cores.
        if queue.site.slot.cores == 0 && (class.queue == queue.id || class.resource_type.starts_with("MCORE")) {
            offer.cores = 0;
        }
        // Pilots offer no more than they are told.
        offer.disk_mib = if offer.disk_mib == 0 { WORK_DIR_MB } else { offer.disk_mib };
    }
    offer_at(queue, offer, now_ms).is_some_and(|offer| offer.mismatch_for(class, queue.site.run_s(class)).is_none())
}

/// The queues that could run these jobs: their own, or those of their pool.
pub fn queues_for(class: &ClassKey, meta: &MetaView, now_ms: u64) -> Vec<u32> {
    let own = meta.queue_by_id(class.queue).into_iter();
    let of_pool = meta.queues_of(class.queue).filter(|queue| queue.is_open(now_ms));
    own.chain(of_pool).filter(|queue| could_run(queue, class, now_ms)).map(|queue| queue.id).collect()
}

pub fn leased(states: &States) -> u64 {
    states.iter().filter(|(state, _)| state.is_leased()).map(|(_, jobs)| jobs).sum()
}

/// The jobs of each queue as Harvester must see them. A pool's jobs for pilots are divided among the queues that could run
/// them, so that pilots are sent to all of these, but not too many.
pub fn by_queue(classes: &LiveClasses, meta: &MetaView, usage: &Usage, now_ms: u64) -> Vec<QueueJobs> {
    let mut running: BTreeMap<u32, u64> = BTreeMap::new();
    // Jobs that Harvester cannot tell apart are divided together, so that small classes do not all go to one queue.
    let mut groups: BTreeMap<(Vec<(Part, u32)>, QueueJobs), States> = BTreeMap::new();
    let mut free = BTreeMap::new();
    for (class, states) in classes {
        *running.entry(class.queue).or_default() += leased(states);
        let is_for_pilots = matches!(&*class.body_type, "" | pilot::BODY_TYPE);
        let mut queues = if is_for_pilots { queues_for(class, meta, now_ms) } else { Vec::new() };
        let jobs = QueueJobs::like(class, !queues.is_empty());
        if meta.queue_by_id(class.queue).is_some_and(|queue| !queue.is_pool()) {
            queues = vec![class.queue];
        }
        let (parts, ready) =
            (parts(&queues, class, meta, now_ms), states.get(&JobState::Activated).copied().unwrap_or(0));
        let held = if jobs.can_run { ready - within_caps(class, ready, meta, usage, &mut free) } else { 0 };
        let of_held = groups.entry((parts.clone(), QueueJobs { can_run: false, ..jobs.clone() })).or_default();
        *of_held.entry(JobState::Activated).or_default() += held;
        let sums = groups.entry((parts, jobs)).or_default();
        states.iter().for_each(|(&state, jobs)| *sums.entry(state).or_default() += jobs);
        sums.entry(JobState::Activated).and_modify(|jobs| *jobs -= held);
    }
    let mut all = Vec::new();
    // The queues that get the remainder change each minute, in case one queue's pilots never start.
    for (((queues, jobs), states), turn) in groups.into_iter().zip(now_ms / 60_000..) {
        for (part, queues) in queues.chunk_by(|a, b| a.0 == b.0).map(|same| (same[0].0, same)) {
            let weights: Vec<u64> = queues.iter().map(|(_, id)| IDLE_JOBS + running.get(id).unwrap_or(&0)).collect();
            let divided = |(&state, &jobs): (&JobState, &u64)| (state, part.divide(state, jobs, &weights, turn));
            let parts: Vec<_> = states.iter().map(divided).collect();
            for (at, &(_, queue)) in queues.iter().enumerate() {
                let states = parts.iter().map(|(state, parts)| (*state, parts[at])).filter(|(_, jobs)| *jobs > 0);
                all.push(QueueJobs { queue, states: states.collect(), ..jobs.clone() });
            }
        }
    }
    all.retain(|jobs| !jobs.states.is_empty());
    all
}

/// How many of these jobs their caps would let start now. They are taken from what is `free` of each cap. Each queue
/// and pool may count on all of that, because nobody knows which of them will start jobs.
fn within_caps(
    class: &ClassKey,
    jobs: u64,
    meta: &MetaView,
    usage: &Usage,
    free: &mut BTreeMap<(u32, Capped), u64>,
) -> u64 {
    let mut caps = if class.owner.is_empty() { Vec::new() } else { Capped::of(0, class, meta) };
    caps.retain(|(capped, _)| capped.used(usage).is_some());
    let room = |(capped, cap): &(Capped, u64)| {
        let left = || cap.saturating_sub(capped.used(usage).unwrap_or(0));
        *free.entry((class.queue, capped.clone())).or_insert_with(left) / capped.cost(class)
    };
    let jobs = caps.iter().map(room).fold(jobs, u64::min);
    for (capped, _) in caps {
        let cost = jobs * capped.cost(class);
        free.entry((class.queue, capped)).and_modify(|free| *free -= cost);
    }
    jobs
}

/// Which of a pool's jobs a queue should expect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Whole,
    /// Other queues are near their input.
    Far,
    /// It is excluded, and needs a pilot now and then to come back.
    Probe,
}

impl Part {
    /// The jobs of each queue that has this part.
    fn divide(self, state: JobState, jobs: u64, weights: &[u64], turn: u64) -> Vec<u64> {
        match (self, state) {
            (Part::Whole, _) => divide(jobs, weights, turn),
            (Part::Far, JobState::Activated) => divide(jobs.div_ceil(FAR_ONE_IN), weights, turn),
            (Part::Probe, JobState::Activated) => vec![jobs.min(1); weights.len()],
            _ => vec![0; weights.len()],
        }
    }
}

/// The queues, sorted by their parts.
fn parts(queues: &[u32], class: &ClassKey, meta: &MetaView, now_ms: u64) -> Vec<(Part, u32)> {
    let is_excluded = |queue: &&QueueEntry| queue.id != class.queue && meta.is_excluded(&queue.name, "", now_ms);
    let (excluded, mut open): (Vec<_>, Vec<_>) =
        queues.iter().filter_map(|&id| meta.queue_by_id(id)).partition(is_excluded);
    if open.len() > 1 {
        open.retain(|queue| queue.id != class.avoid);
    }
    let is_near = |queue: &&QueueEntry| class.storages().any(|storage| queue.reads_from(storage));
    let has_near = open.iter().any(is_near);
    let open = open.iter().map(|queue| (if has_near && !is_near(queue) { Part::Far } else { Part::Whole }, queue.id));
    let mut all: Vec<_> = open.chain(excluded.iter().map(|queue| (Part::Probe, queue.id))).collect();
    all.sort_unstable();
    all
}

/// Divides jobs in proportion to weights. `turn` decides who gets the remainder.
fn divide(jobs: u64, weights: &[u64], turn: u64) -> Vec<u64> {
    let (total, count) = (u128::from(weights.iter().sum::<u64>()), weights.len().max(1) as u128);
    let offset = u128::from(turn) % count * total / count;
    let (mut weight_so_far, mut given) = (0, 0);
    let part = |&weight: &u64| {
        weight_so_far += u128::from(weight);
        let so_far = ((u128::from(jobs) * weight_so_far + offset) / total) as u64;
        so_far - std::mem::replace(&mut given, so_far)
    };
    weights.iter().map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn far_and_excluded_queues_expect_few_jobs_but_never_none() {
        let ready = |part: Part, jobs| part.divide(JobState::Activated, jobs, &[100, 100], 0);
        assert_eq!([Part::Whole, Part::Far, Part::Probe].map(|part| ready(part, 1_000)), [[500; 2], [50; 2], [1; 2]]);
        assert_eq!(ready(Part::Far, 1), [0, 1]);
    }

    #[test]
    fn no_job_is_lost_or_counted_twice_and_the_remainder_goes_round() {
        assert_eq!(divide(1_000, &[100, 300, 100], 0), [200, 600, 200]);
        let turns = [0, 1, 2].map(|turn| divide(1, &[100; 3], turn));
        assert_eq!(turns, [[0, 0, 1], [0, 1, 0], [1, 0, 0]]);
        assert!((0..50).all(|jobs| divide(jobs, &[101, 7_000, 100, 333], jobs).iter().sum::<u64>() == jobs));
        assert!(divide(5, &[], 1).is_empty());
    }
}
