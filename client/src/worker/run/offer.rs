//! What a worker has free, and how it asks for jobs.

use super::{Run, unix_ms};
use crate::worker::held::Ended;
use moso_proto::counts::{self, Counts};
use moso_proto::v1::{LeaseRequest, Resources, WorkerStatus};
use std::time::{Duration, Instant};

/// Minimum time between two reports of the worker's status.
const STATUS_PAUSE: Duration = Duration::from_secs(1);
/// When a job ends, the worker has more to offer than its open request says. It replaces the request once that is as old
/// as this part of the job's run time, or as the next. After short jobs it waits that long too: the answer to a young
/// request may be on its way, and both together would bring more jobs than fit. That is unlikely if the request had no
/// room for a job like the one that has ended.
const OFFER_AGAIN_PART: u32 = 50;
const OFFER_AGAIN: Duration = Duration::from_secs(1);

/// The parts of a worker's offer that change as jobs come and go.
#[derive(Clone, PartialEq)]
pub(super) struct Offer {
    /// For each job, and for all jobs of the answer together.
    each: Resources,
    total: Option<Resources>,
    capacity: Option<Resources>,
    remaining_s: u32,
    counts: Counts,
    capacity_counts: Counts,
}

impl Offer {
    fn into_request(self, rest: &LeaseRequest) -> LeaseRequest {
        let Offer {
            each: Resources { cores, memory_mib, disk_mib },
            total,
            capacity,
            remaining_s,
            counts,
            capacity_counts,
        } = self;
        LeaseRequest {
            cores,
            memory_mib,
            disk_mib,
            total,
            capacity,
            remaining_s,
            counts,
            capacity_counts,
            same_offer: false,
            ..rest.clone()
        }
    }

    fn has_room_for(&self, ended: &Ended) -> bool {
        self.total.unwrap_or_default().fits(&ended.needs) && counts::room(&self.counts, &ended.counts) > 0
    }
}

impl Run {
    pub(super) fn slots(&self) -> usize {
        self.worker.slots.unwrap_or(self.worker.machine.cores.max(1) as usize)
    }

    /// How many more jobs can run, and with what. `None`: none.
    pub(super) fn free(&self) -> Option<(usize, Resources)> {
        let machine = self.worker.machine;
        let slots = self.slots().checked_sub(self.held.len() - self.prefetch.len()).filter(|free| *free > 0)?;
        if machine == Resources::default() {
            return Some((slots, machine));
        }
        let left = self.held.needs().try_fold(machine, |left, needs| left.without(&needs))?;
        Some((slots, left))
    }

    /// What to offer of the counts that are `free`. Running jobs may have any of them, so all count against those that
    /// can be combined.
    fn to_offer(&self, mut free: Counts) -> Counts {
        for (name, combinable) in &self.worker.combinable {
            if let Some(left) = free.get_mut(name) {
                let used = counts::get(&self.worker.counts, name).saturating_sub(*left);
                *left = combinable.saturating_sub(used).max(1).min(*left);
            }
        }
        free
    }

    /// Says whether a job with these needs could start now.
    pub(super) fn has_room(&self) -> impl Fn(&Resources, &Counts) -> bool + use<> {
        let (free, counts) = (self.free(), self.to_offer(self.held.leave_of(&self.worker.counts)));
        move |needs, named| free.is_some_and(|(_, left)| left.fits(needs)) && counts::room(&counts, named) > 0
    }

    pub(super) fn request(&mut self, now: Instant) -> LeaseRequest {
        let (slots, left) = self.free().unwrap_or_default();
        let (ahead, all) = (self.ahead(), &self.worker.counts);
        let (wait, remaining_s) = self.worker.lifetime.request(now);
        // Prefetched jobs must only fit the machine one by one. A request for them does not wait, as later jobs may be
        // long.
        let (jobs, left, wait) = match ahead {
            0 => (slots, left, wait),
            _ => (ahead, self.worker.machine, Duration::ZERO),
        };
        let asked = &self.worker.request;
        let offer = Resources { cores: asked.cores, memory_mib: asked.memory_mib, disk_mib: asked.disk_mib };
        let each = offer.least(left);
        let offer = Offer {
            each,
            total: (ahead == 0 && left != Resources::default()).then_some(left),
            capacity: (left != Resources::default()).then(|| offer.least(self.worker.machine)),
            remaining_s: remaining_s
                .into_iter()
                .chain((asked.remaining_s > 0).then_some(asked.remaining_s))
                .min()
                .unwrap_or(0),
            counts: self.to_offer(if ahead == 0 { self.held.leave_of(all) } else { all.clone() }),
            capacity_counts: self.to_offer(all.clone()),
        };
        let mut request = match self.offered.as_ref() == Some(&offer) {
            true => LeaseRequest { same_offer: true, ..LeaseRequest::default() },
            false => offer.clone().into_request(asked),
        };
        request.max_jobs = jobs.min(if self.restraint.until().is_some() { 1 } else { self.worker.batch }) as u32;
        request.wait_ms = wait.as_millis() as u32;
        request.endings = if left == self.worker.machine { Vec::new() } else { self.held.endings(unix_ms()) };
        self.offered = Some(offer);
        request
    }

    /// Has the open request replaced, because a job has ended.
    pub(super) fn offer_again(&mut self, ended: &Ended, took: Duration) {
        let is_divided = self.worker.machine != Resources::default() || !self.worker.counts.is_empty();
        if is_divided && self.session.awaits_lease() && !self.asked_ahead {
            let had_room = self.offered.as_ref().is_some_and(|offer| offer.has_room_for(ended));
            let pause = if had_room && took < OFFER_AGAIN { OFFER_AGAIN } else { took / OFFER_AGAIN_PART };
            self.lease_after = self.lease_after.max(self.asked_at + pause.min(OFFER_AGAIN));
            self.offers_more = true;
        }
    }

    /// Has the status looked at soon, as it may have changed.
    pub(super) fn check_status(&mut self, now: Instant) {
        self.status_at.get_or_insert(now.max(self.status_checked_at + STATUS_PAUSE));
    }

    /// Gives the session the status if that is due and has changed, and says whether it has.
    pub(super) fn say_status(&mut self, now: Instant) -> bool {
        if self.status_at.take_if(|at| *at <= now).is_none() {
            return false;
        }
        self.status_checked_at = now;
        let status = WorkerStatus {
            free: self.free().map(|(_, left)| left),
            counts: self.worker.counts.clone(),
            free_counts: self.held.leave_of(&self.worker.counts),
            // The node counts it down.
            remaining_s: None,
            draining: self.is_draining(),
            allocation: self.worker.allocation.clone(),
            finished: self.report.finished,
            failed: self.report.failed,
        };
        let is_new = self.status.as_ref() != Some(&status);
        if is_new {
            self.session.say(WorkerStatus { remaining_s: self.worker.lifetime.left_s(now), ..status.clone() });
            self.status = Some(status);
        }
        is_new
    }

    /// Others may fill the disk too, or make room. What running jobs have asked for may not be written yet.
    pub(super) fn measure_disk(&mut self) {
        let Some(free_mib) = self.worker.free_disk.as_ref().and_then(|measure| measure()) else { return };
        let held_mib = self.held.needs().fold(0, |sum: u32, needs| sum.saturating_add(needs.disk_mib));
        let machine = &mut self.worker.machine;
        let most_mib = if held_mib == 0 { u32::MAX } else { machine.disk_mib };
        machine.disk_mib = free_mib.max(1).saturating_add(held_mib).min(most_mib);
    }
}
