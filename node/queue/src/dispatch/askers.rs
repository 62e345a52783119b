//! The machines that have asked for work lately, and the queues at which jobs wait for one.

mod arrivals;

use crate::dispatch::filter::WorkerOffer;
use arrivals::Arrivals;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum entries of a queue. It is enough to know that there are other machines, not all of them.
const ASKERS_MAX: usize = 8;
/// If two machines of a kind have asked within this time, ms, a third one in a full list tells other nodes nothing.
const RECENT_MS: u64 = 10_000;

#[derive(Clone, Debug, PartialEq)]
pub struct Asker {
    pub machine: Arc<str>,
    /// What it offers while it runs no jobs.
    pub offer: WorkerOffer,
    pub at_ms: u64,
    /// The node that it asked; 0: this one.
    pub from: u32,
}

#[derive(Default)]
pub struct Askers {
    by_queue: BTreeMap<u32, Vec<Asker>>,
    arrivals: Arrivals,
}

impl Askers {
    /// Returns whether other nodes should hear of it at once. The machines of a large queue keep displacing each other
    /// from its list, so not every new entry is news.
    pub fn note(&mut self, queue: u32, asker: Asker) -> bool {
        self.arrivals.arrived(queue, asker.at_ms);
        let askers = self.by_queue.entry(queue).or_default();
        let is_same = |other: &&mut Asker| other.machine == asker.machine && is_same_kind(&other.offer, &asker.offer);
        if let Some(known) = askers.iter_mut().find(is_same) {
            let is_new = asker.from != known.from;
            if asker.at_ms >= known.at_ms {
                *known = asker;
            }
            return is_new;
        }
        let stands_in = |other: &&Asker| {
            // Zero stands for no limit, and wraps around to the largest value.
            let is_as_large = other.offer.memory_mib.wrapping_sub(1) >= asker.offer.memory_mib.wrapping_sub(1);
            is_as_large && asker.at_ms < other.at_ms + RECENT_MS && is_same_kind(&other.offer, &asker.offer)
        };
        let is_news = askers.len() < ASKERS_MAX || askers.iter().filter(stands_in).nth(1).is_none();
        askers.push(asker);
        if askers.len() > ASKERS_MAX {
            // A rare kind of worker stays known beside a thousand others.
            let is_rare =
                |one: &Asker| askers.iter().filter(|other| is_same_kind(&other.offer, &one.offer)).nth(1).is_none();
            let mut by_age: Vec<usize> = (0..askers.len()).collect();
            by_age.sort_by_key(|&at| askers[at].at_ms);
            let oldest = by_age.iter().copied().find(|&at| !is_rare(&askers[at])).or(by_age.first().copied());
            askers.remove(oldest.unwrap_or(0));
        }
        is_news
    }

    /// Notes that a job would wait for a queue without workers. `false`: jobs have waited for `limit_ms` in vain.
    pub fn wait_for(&self, queue: u32, now_ms: u64, limit_ms: u64) -> bool {
        self.arrivals.wait_for(queue, now_ms, limit_ms)
    }

    /// Those that have asked a queue since this time.
    pub fn of(&self, queue: u32, since_ms: u64) -> impl Iterator<Item = &Asker> {
        self.by_queue.get(&queue).into_iter().flatten().filter(move |asker| asker.at_ms >= since_ms)
    }

    pub fn all(&self) -> impl Iterator<Item = (u32, &Asker)> {
        self.by_queue.iter().flat_map(|(&queue, askers)| askers.iter().map(move |asker| (queue, asker)))
    }

    pub fn retain(&mut self, keep: impl Fn(u32, &Asker) -> bool) {
        self.by_queue.retain(|&queue, askers| {
            askers.retain(|asker| keep(queue, asker));
            !askers.is_empty()
        });
    }
}

/// Time and disk are left out, because they differ with each request of a pilot.
fn is_same_kind(a: &WorkerOffer, b: &WorkerOffer) -> bool {
    (a.cores, &a.resource_type, &a.tags) == (b.cores, &b.resource_type, &b.tags)
        && (&a.label, &a.owner, &a.body_types, &a.counts) == (&b.label, &b.owner, &b.body_types, &b.counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machines_of_a_large_queue_are_news_only_if_they_differ_or_end_a_silence() {
        let mut askers = Askers::default();
        let mut is_news = |machine: usize, cores, memory_mib, at_ms| {
            let offer = WorkerOffer { cores, memory_mib, ..WorkerOffer::default() };
            askers.note(1, Asker { machine: machine.to_string().into(), offer, at_ms, from: 0 })
        };
        let news = (0..1_000).filter(|nth| is_news(nth % 100, 8, 4_000, *nth as u64)).count();
        assert_eq!(news, ASKERS_MAX);
        assert!(is_news(100, 64, 4_000, 1_000) && is_news(101, 8, 9_000, 1_000) && is_news(102, 8, 0, 1_000));
        assert_eq!([103, 104, 105].map(|machine| is_news(machine, 8, 4_000, 1_000 + RECENT_MS)), [true, true, false]);
    }
}
