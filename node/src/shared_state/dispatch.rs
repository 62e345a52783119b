//! What this node knows for dispatching: how the cluster is used, and which workers and requests wait here.

use super::live::LiveJobs;
use super::offers::Offers;
use super::parked::ParkedRequests;
use super::places::KnownPlaces;
use super::registry::WorkerRegistry;
use super::updates::Updates;
use super::waiting::WaitQueues;
use arc_swap::{ArcSwap, Guard};
use crossbeam_skiplist::SkipSet;
use moso_queue::dispatch::past_usage::Weights;
use moso_queue::dispatch::share::ShareOrder;
use moso_queue::dispatch::usage::Usage;
use std::sync::Arc;

/// The usage of the whole cluster, and what follows from it.
#[derive(Default)]
pub struct Accounting {
    usage: ArcSwap<Usage>,
    order: ArcSwap<ShareOrder>,
    weights: ArcSwap<Weights>,
    live: LiveJobs,
}

impl Accounting {
    pub fn usage(&self) -> Guard<Arc<Usage>> {
        self.usage.load()
    }

    pub fn set_usage(&self, usage: Usage) {
        self.usage.store(Arc::new(usage));
    }

    pub fn order(&self) -> Guard<Arc<ShareOrder>> {
        self.order.load()
    }

    pub fn set_order(&self, order: ShareOrder) {
        self.order.store(Arc::new(order));
    }

    pub fn weights(&self) -> Guard<Arc<Weights>> {
        self.weights.load()
    }

    pub fn set_weights(&self, weights: Weights) {
        self.weights.store(Arc::new(weights));
    }

    pub fn live(&self) -> &LiveJobs {
        &self.live
    }
}

#[derive(Default)]
pub struct DispatchState {
    waiting: WaitQueues,
    parked: ParkedRequests,
    busy: SkipSet<u32>,
    offers: Offers,
    places: KnownPlaces,
    registry: WorkerRegistry,
    updates: Updates,
}

impl DispatchState {
    /// Wakes one lease request that waits for a queue or pool that has work. Returns whether there was such a request.
    pub fn wake(&self, queue: u32) -> bool {
        self.busy.get_or_insert(queue);
        self.waiting.wake(queue)
    }

    pub fn waiting(&self) -> &WaitQueues {
        &self.waiting
    }

    pub fn parked(&self) -> &ParkedRequests {
        &self.parked
    }

    /// Queues and pools that have work, and possibly some that no longer do.
    pub fn busy(&self) -> &SkipSet<u32> {
        &self.busy
    }

    pub fn offers(&self) -> &Offers {
        &self.offers
    }

    pub fn places(&self) -> &KnownPlaces {
        &self.places
    }

    pub fn registry(&self) -> &WorkerRegistry {
        &self.registry
    }

    pub fn updates(&self) -> &Updates {
        &self.updates
    }
}
