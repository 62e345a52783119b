//! Which queues could run the live jobs, and how many of a pool's jobs each of them should expect.

use super::router::Router;
use crate::model::calls::unpack;
use crate::node_state::offers::offer_at;
use crate::shards::query::{ClassCounts, Classes, QueryCall};
use futures::future::try_join_all;
use moso_panda::QueueJobs;
use moso_proto::{Code, JobState, level, pilot};
use moso_queue::codec::Get;
use moso_queue::filter::WorkerOffer;
use moso_queue::meta::{MetaView, QueueEntry};
use moso_queue::{ClassKey, Fault};
use std::collections::BTreeMap;

/// A queue gets a part of its pools' jobs as if it ran this many more than it does, so that an empty one can fill.
const IDLE_JOBS: u64 = 100;

/// Numbers of jobs by state.
pub type States = BTreeMap<JobState, u64>;
/// The live jobs of all shards. The classes have no owner and group.
pub type LiveClasses = BTreeMap<ClassKey, States>;

impl Router {
    pub async fn live_classes(&self) -> Result<LiveClasses, Fault> {
        let is_older = self.node_state.meta.load().level() < level::PLACEMENT;
        let call = if is_older { QueryCall::Counts } else { QueryCall::Classes };
        let mut all = LiveClasses::new();
        let mut add = |class, states: Vec<(JobState, u32)>| {
            let sums = all.entry(class).or_default();
            states.into_iter().for_each(|(state, jobs)| *sums.entry(state).or_default() += u64::from(jobs));
        };
        for reply in try_join_all(self.node_state.shards.iter().map(|slot| self.query(slot.shard, &call))).await? {
            if is_older {
                for (queue, resource_type, label, states) in unpack::<ClassCounts>(&reply)? {
                    let (resource_type, label) = (resource_type.into(), label.into());
                    add(ClassKey { queue, resource_type, label, cores: 1, ..ClassKey::default() }, states);
                }
                continue;
            }
            for (class, states) in unpack::<Classes>(&reply)? {
                let class = ClassKey::decode(&mut Get::new(class.into(), "class"));
                add(class.map_err(|error| Fault::new(Code::Internal, error.to_string()))?, states);
            }
        }
        Ok(all)
    }
}

/// Whether a queue gives leases, and its description suits these jobs.
fn could_run(queue: &QueueEntry, class: &ClassKey, now_ms: u64) -> bool {
    offer_at(queue, WorkerOffer::declared(queue, class), now_ms).is_some_and(|offer| offer.fits(class))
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
pub fn by_queue(classes: &LiveClasses, meta: &MetaView, now_ms: u64) -> Vec<QueueJobs> {
    let mut running: BTreeMap<u32, u64> = BTreeMap::new();
    // Jobs that Harvester cannot tell apart are divided together, so that small classes do not all go to one queue.
    let mut groups: BTreeMap<(Vec<u32>, QueueJobs), States> = BTreeMap::new();
    for (class, states) in classes {
        *running.entry(class.queue).or_default() += leased(states);
        let is_for_pilots = matches!(&*class.body_type, "" | pilot::BODY_TYPE);
        let mut queues = if is_for_pilots { queues_for(class, meta, now_ms) } else { Vec::new() };
        if queues.len() > 1 {
            queues.retain(|&queue| queue != class.avoid);
        }
        let jobs = QueueJobs::like(class, !queues.is_empty());
        if meta.queue_by_id(class.queue).is_some_and(|queue| !queue.is_pool()) {
            queues = vec![class.queue];
        }
        let sums = groups.entry((queues, jobs)).or_default();
        states.iter().for_each(|(&state, jobs)| *sums.entry(state).or_default() += jobs);
    }
    let mut all = Vec::new();
    // The queues that get the remainder change each minute, in case one queue's pilots never start.
    for (((queues, jobs), states), turn) in groups.into_iter().zip(now_ms / 60_000..) {
        let weights: Vec<u64> = queues.iter().map(|queue| IDLE_JOBS + running.get(queue).unwrap_or(&0)).collect();
        let parts: Vec<_> = states.into_iter().map(|(state, jobs)| (state, divide(jobs, &weights, turn))).collect();
        for (at, queue) in queues.into_iter().enumerate() {
            let states = parts.iter().map(|(state, parts)| (*state, parts[at])).filter(|(_, jobs)| *jobs > 0);
            all.push(QueueJobs { queue, states: states.collect(), ..jobs.clone() });
        }
    }
    all.retain(|jobs| !jobs.states.is_empty());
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
    use super::divide;

    #[test]
    fn no_job_is_lost_or_counted_twice_and_the_remainder_goes_round() {
        assert_eq!(divide(1_000, &[100, 300, 100], 0), [200, 600, 200]);
        let turns = [0, 1, 2].map(|turn| divide(1, &[100; 3], turn));
        assert_eq!(turns, [[0, 0, 1], [0, 1, 0], [1, 0, 0]]);
        assert!((0..50).all(|jobs| divide(jobs, &[101, 7_000, 100, 333], jobs).iter().sum::<u64>() == jobs));
        assert!(divide(5, &[], 1).is_empty());
    }
}
