//! What workers offered when they last asked for work, to explain why jobs wait.

use moso_queue::dispatch::filter::WorkerOffer;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Offers are forgotten after this time, ms.
pub const KEEP_MS: u64 = 3_600_000;
/// Maximum distinct offers kept for each queue.
const OFFERS_MAX: usize = 16;
/// A provisioner's note is forgotten after this time, ms.
const NOTE_MS: u64 = 60_000;

#[derive(Default)]
pub struct Offers {
    /// Offers by queue, the latest last.
    seen: Mutex<BTreeMap<u32, Vec<(WorkerOffer, u64)>>>,
    /// Lease requests that wait at each other node, by queue; 0: none now, but there were some recently.
    waiting: Mutex<BTreeMap<u32, Vec<(u32, u64)>>>,
    /// By queue, the latest last.
    notes: Mutex<BTreeMap<u32, Vec<(Note, u64)>>>,
}

/// What a provisioner says about the workers that it starts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Note {
    /// Its user and its name.
    pub from: (String, String),
    pub offer: WorkerOffer,
    pub text: String,
}

/// The workers of one queue, as one node knows them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Workers {
    /// Lease requests that wait for work.
    pub waiting: u64,
    /// Offers, and how long ago they were made, ms.
    pub offers: Vec<(WorkerOffer, u64)>,
    /// Notes, and their ages.
    pub notes: Vec<(Note, u64)>,
}

impl Offers {
    pub fn note(&self, queue: u32, offer: &WorkerOffer, now_ms: u64) {
        let mut seen = self.seen.lock();
        let offers = seen.entry(queue).or_default();
        if let Some((_, at_ms)) = offers.last_mut().filter(|(last, _)| last == offer) {
            *at_ms = now_ms;
            return;
        }
        offers.retain(|(other, at_ms)| other != offer && at_ms + KEEP_MS > now_ms);
        if offers.len() >= OFFERS_MAX {
            // Drop an offer that another one covers, or else the oldest.
            let less = |(small, _): &(WorkerOffer, u64)| offers.iter().any(|(o, _)| o != small && covers(o, small));
            offers.remove(offers.iter().position(less).unwrap_or(0));
        }
        offers.push((offer.clone(), now_ms));
    }

    pub fn keep_note(&self, queue: u32, note: Note, now_ms: u64) {
        let mut all = self.notes.lock();
        let notes = all.entry(queue).or_default();
        notes.retain(|(other, _)| other.from != note.from);
        notes.push((note, now_ms));
        notes.drain(..notes.len().saturating_sub(OFFERS_MAX));
    }

    pub fn notes(&self, queue: u32, now_ms: u64) -> Vec<(Note, u64)> {
        let all = self.notes.lock();
        let aged =
            all.get(&queue).into_iter().flatten().map(|(note, at_ms)| (note.clone(), now_ms.saturating_sub(*at_ms)));
        aged.filter(|(_, age_ms)| *age_ms < NOTE_MS).collect()
    }

    pub fn heard(&self, from: u32, waiting: Vec<(u32, u64)>) {
        self.waiting.lock().insert(from, waiting);
    }

    /// The requests that wait for a queue at another node. `None`: it has had none recently.
    pub fn waiting_at(&self, node: u32, queue: u32) -> Option<u64> {
        let all = self.waiting.lock();
        // Nodes report their queues in order.
        let queues = all.get(&node)?;
        queues.binary_search_by_key(&queue, |(queue, _)| *queue).ok().map(|at| queues[at].1)
    }

    /// Adds the requests that wait at the other nodes that are up.
    pub fn add_waiting(&self, sum: &mut BTreeMap<u32, u64>, is_up: impl Fn(u32) -> bool) {
        for (_, waiting) in self.waiting.lock().iter().filter(|(node, _)| is_up(**node)) {
            waiting.iter().for_each(|(queue, count)| {
                let all = sum.entry(*queue).or_default();
                *all = all.saturating_add(*count);
            });
        }
    }

    /// The queues for which there were offers recently.
    pub fn queues(&self, now_ms: u64) -> Vec<u32> {
        let recent =
            |offers: &Vec<(WorkerOffer, u64)>| offers.last().is_some_and(|(_, at_ms)| at_ms + KEEP_MS > now_ms);
        self.seen.lock().iter().filter(|(_, offers)| recent(offers)).map(|(queue, _)| *queue).collect()
    }

    pub fn of(&self, queue: u32, now_ms: u64) -> Vec<(WorkerOffer, u64)> {
        let seen = self.seen.lock();
        let offers = seen.get(&queue).into_iter().flatten();
        let aged = offers.map(|(offer, at_ms)| (offer.clone(), now_ms.saturating_sub(*at_ms)));
        aged.filter(|(_, age_ms)| *age_ms < KEEP_MS).collect()
    }
}

/// Whether every job that fits the small offer fits the large one.
fn covers(large: &WorkerOffer, small: &WorkerOffer) -> bool {
    let numbers = |offer: &WorkerOffer| {
        [offer.cores, offer.memory_mib, offer.disk_mib, offer.remaining_s].map(|n| if n == 0 { u32::MAX } else { n })
    };
    let same = |offer: &WorkerOffer| (offer.resource_type.clone(), offer.label.clone(), offer.owner.clone());
    numbers(large).iter().zip(numbers(small)).all(|(large, small)| *large >= small)
        && same(large) == same(small)
        && (&large.tags, &large.body_types, &large.counts) == (&small.tags, &small.body_types, &small.counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_and_the_latest_offers_are_kept() {
        let offers = Offers::default();
        let of = |memory_mib| WorkerOffer { memory_mib, ..WorkerOffer::default() };
        offers.note(1, &of(64_000), 1);
        (1..=100).for_each(|n| offers.note(1, &of(n), u64::from(n)));
        let kept: Vec<u32> = offers.of(1, 100).into_iter().map(|(o, _)| o.memory_mib).collect();
        assert!(kept.len() == OFFERS_MAX && kept[0] == 64_000 && kept.contains(&100), "{kept:?}");
        assert!(offers.of(1, 100 + KEEP_MS).is_empty() && offers.of(2, 100).is_empty());
        assert_eq!((offers.queues(100), offers.queues(100 + KEEP_MS)), (vec![1], vec![]));
    }
}
