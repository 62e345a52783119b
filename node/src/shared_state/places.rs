//! What this node knows of queues and machines: who asks for work, where jobs fail, and when probes are due.

use crate::model::hints::PlacesSeen;
use crate::shared_state::NodeState;
use moso_proto::exclusion::State;
use moso_proto::worker::machine_of;
use moso_queue::ClassKey;
use moso_queue::dispatch::Place;
use moso_queue::dispatch::askers::{Asker, Askers};
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::dispatch::health::{Attempt, Health, Mark};
use moso_queue::dispatch::pick::Preferences;
use moso_queue::dispatch::preference::{Better, Places};
use moso_queue::dispatch::withheld::Withheld;
use moso_queue::leader::returns::Returns;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum suspect places that a node reports to the others.
const SUSPECTS_TOLD_MAX: usize = 256;

#[derive(Default)]
pub struct KnownPlaces {
    askers: RwLock<Askers>,
    health: RwLock<Health>,
    /// Not [`Health::is_quiet`], so that most leases and results need no lock.
    has_failures: AtomicBool,
    returns: RwLock<Returns>,
    /// Not [`Returns::is_empty`], for the same reason.
    has_returns: AtomicBool,
    /// The other nodes do not know all that this one does.
    has_news: AtomicBool,
    /// The places that are suspect at each other node. Only explanations use them.
    told: RwLock<BTreeMap<u32, BTreeMap<Place, Mark>>>,
    /// When each excluded place last got a job, or was first seen to be excluded.
    probes: Mutex<BTreeMap<String, u64>>,
    /// Exclusions whose place has finished a job since, by name, and when they began.
    mended: Mutex<BTreeMap<String, u64>>,
}

/// The machine of a worker. Host names have no letter case.
pub fn machine(worker: &str) -> Arc<str> {
    machine_of(worker).to_lowercase().into()
}

impl KnownPlaces {
    pub fn has_failures(&self) -> bool {
        self.has_failures.load(Ordering::Relaxed)
    }

    pub fn change_health<T>(&self, change: impl FnOnce(&mut Health) -> T) -> T {
        let mut health = self.health.write();
        let result = change(&mut health);
        self.has_failures.store(!health.is_quiet(), Ordering::Relaxed);
        result
    }

    pub fn has_returns(&self) -> bool {
        self.has_returns.load(Ordering::Relaxed)
    }

    pub fn change_returns(&self, change: impl FnOnce(&mut Returns)) {
        let mut returns = self.returns.write();
        change(&mut returns);
        self.has_returns.store(!returns.is_empty(), Ordering::Relaxed);
    }

    pub fn withheld(&self, shard: u16, session: u64, now_ms: u64) -> Withheld {
        if self.has_returns() { self.returns.read().withheld(shard, session, now_ms) } else { Withheld::default() }
    }

    pub fn asked(&self, place: &Place, offer: &WorkerOffer, at_ms: u64) {
        // Closed destinations are the same everywhere, and too many to be told to other nodes with each asker.
        let offer = WorkerOffer { unwritable: None, ..offer.clone() };
        let asker = Asker { machine: place.machine.clone(), offer, at_ms, from: 0 };
        if self.askers.write().note(place.queue, asker) {
            self.has_news.store(true, Ordering::Relaxed);
        }
    }

    /// Forgets a worker that has left, so that no job waits for it. Others on its machine ask again soon.
    pub fn left(&self, machine: &str) {
        self.askers.write().retain(|_, asker| asker.from != 0 || *asker.machine != *machine);
        self.has_news.store(true, Ordering::Relaxed);
    }

    /// Whether another machine has asked this one's queue for work since then.
    pub fn has_neighbours(&self, place: &Place, since_ms: u64) -> bool {
        self.askers.read().of(place.queue, since_ms).any(|asker| asker.machine != place.machine)
    }

    pub fn take_news(&self) -> bool {
        self.has_news.swap(false, Ordering::Relaxed)
    }

    pub fn suspects(&self) -> Vec<(Place, Mark)> {
        let health = self.health.read();
        health.suspects().take(SUSPECTS_TOLD_MAX).map(|(place, mark)| (place.clone(), mark.clone())).collect()
    }

    /// What to tell the other nodes. Forgets those that have not asked for `keep_ms`.
    pub fn seen(&self, now_ms: u64, keep_ms: u64) -> PlacesSeen {
        let suspects = self.suspects();
        let mut askers = self.askers.write();
        askers.retain(|_, asker| now_ms.saturating_sub(asker.at_ms) <= keep_ms);
        let own = askers.all().filter(|(_, asker)| asker.from == 0).map(|(queue, asker)| {
            (Place { queue, machine: asker.machine.clone() }, asker.offer.clone(), now_ms.saturating_sub(asker.at_ms))
        });
        PlacesSeen { askers: own.collect(), suspects }
    }

    pub fn heard(&self, from: u32, seen: PlacesSeen, now_ms: u64) {
        self.told.write().insert(from, seen.suspects.into_iter().collect());
        let mut askers = self.askers.write();
        askers.retain(|_, asker| asker.from != from);
        for (Place { queue, machine }, offer, age_ms) in seen.askers {
            askers.note(queue, Asker { machine, offer, at_ms: now_ms.saturating_sub(age_ms), from });
        }
    }

    /// Notes a probe at `now_ms` unless there was one within `every_ms`. Returns the time of the one before.
    pub fn claim_probe(&self, name: &str, now_ms: u64, every_ms: u64) -> Option<u64> {
        let mut probes = self.probes.lock();
        let last_ms = probes.entry(name.to_owned()).or_insert(now_ms);
        (now_ms.saturating_sub(*last_ms) >= every_ms).then(|| std::mem::replace(last_ms, now_ms))
    }

    pub fn probed(&self, name: String, at_ms: u64) {
        self.probes.lock().insert(name, at_ms);
    }

    pub fn mend(&self, name: &str, since_ms: u64) {
        self.mended.lock().insert(name.to_owned(), since_ms);
    }

    pub fn take_mended(&self) -> BTreeMap<String, u64> {
        std::mem::take(&mut self.mended.lock())
    }

    pub fn retain_probes(&self, is_excluded: impl Fn(&str) -> bool) {
        self.probes.lock().retain(|name, _| is_excluded(name));
    }
}

impl NodeState {
    /// Notes an attempt that has succeeded.
    pub fn finished(&self, attempt: &Attempt) {
        self.dispatch.places().change_health(|health| health.finished(attempt));
        let meta = self.meta.load();
        let Some(queue) = meta.queue_by_id(attempt.place.queue) else { return };
        if let Some((name, exclusion)) = meta.exclusion(&queue.name, &attempt.place.machine, attempt.ended_ms)
            && exclusion.state == State::Failing
            && attempt.leased_ms > exclusion.since_ms
        {
            self.dispatch.places().mend(name, exclusion.since_ms);
        }
    }

    /// Like [`better_place`](Self::better_place), for a job in a shard that any node may lead.
    pub fn better_place_anywhere(&self, class: &ClassKey, here: &Place) -> Option<Better> {
        let (health, told) = (self.dispatch.places().health.read(), self.dispatch.places().told.read());
        self.judge(class, here, &health, &|place| {
            told.values().find_map(|marks| marks.get(place)).or_else(|| health.mark(place))
        })
    }

    /// The most memory that a job of this class can get at a queue or pool. `None`: no limit is known.
    pub fn most_memory_mib(&self, home: u32, class: &ClassKey) -> Option<u32> {
        let (meta, askers) = (self.meta.load(), self.dispatch.places().askers.read());
        let class = &ClassKey { queue: home, ..class.clone() };
        let offers = meta.queues_of(home).chain(meta.queue_by_id(home)).flat_map(|queue| {
            let takers = askers.of(queue.id, 0).filter(move |asker| asker.offer.mismatch_at(queue, class).is_none());
            takers.map(move |asker| [asker.offer.memory_mib, asker.offer.limits_at(queue, class).memory_mib])
        });
        let most = offers.map(|limits| limits.into_iter().filter(|mib| *mib > 0).min().unwrap_or(u32::MAX)).max();
        most.filter(|mib| *mib < u32::MAX)
    }

    /// The machines that have asked a queue for work lately.
    pub fn machines_at(&self, queue: u32) -> Vec<Place> {
        self.dispatch
            .places()
            .askers
            .read()
            .of(queue, 0)
            .map(|asker| Place { queue, machine: asker.machine.clone() })
            .collect()
    }

    fn judge<'a>(
        &self,
        class: &ClassKey,
        here: &Place,
        health: &Health,
        mark: &dyn Fn(&Place) -> Option<&'a Mark>,
    ) -> Option<Better> {
        let (meta, askers) = (self.meta.load(), self.dispatch.places().askers.read());
        let (wall_ms, mono_ms) = (self.clock.wall_ms(), self.clock.mono_ms());
        let grade = &|place: &Place, owner: &str| health.grade(place, owner);
        Places { meta: &meta, askers: &askers, mark, grade, wall_ms, mono_ms }.better(class, here)
    }
}

impl Preferences for NodeState {
    fn better_place(&self, class: &ClassKey, here: &Place) -> Option<Better> {
        if class.avoid == 0 && class.near.is_empty() && !self.dispatch.places().has_failures() {
            return None;
        }
        let health = self.dispatch.places().health.read();
        self.judge(class, here, &health, &|place| health.mark(place))
    }

    fn is_suspect(&self, place: &Place) -> bool {
        let is_suspect = |place| self.dispatch.places().health.read().mark(&place).is_some_and(Mark::limits_leases);
        self.dispatch.places().has_failures() && place.and_queue().any(is_suspect)
    }
}
