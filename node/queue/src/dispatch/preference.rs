//! Whether a worker leaves a job for a place that the job prefers: one where jobs do not fail, and one near its input.
//!
//! A job is left only for a limited time: for a worker that could take it and has asked for work lately, or for an open
//! queue whose workers may still be on their way.

use super::Place;
use super::askers::Askers;
use super::filter::WorkerOffer;
use super::health::Mark;
use crate::meta::{MetaView, QueueEntry};
use crate::records::class::ClassKey;
use moso_proto::exclusion::State;
use moso_proto::object::QueueState;
use moso_proto::setting;

/// An idle worker asks again within this time, so it counts as present for at least as long, ms.
const PRESENT_MS: u64 = 45_000;

/// A job that has failed waits this many times as long for a place that is busy with others like it.
const BUSY_FACTOR: u64 = 10;

/// Why a job prefers another place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// Jobs of its owner keep failing here.
    Suspect,
    /// It has failed before: here, or here others have too.
    Failed,
    /// Its input is elsewhere.
    Far,
}

/// The place for which a job is left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Better {
    pub why: Why,
    /// `None`: a place that is busy with jobs like this one.
    pub place: Option<Place>,
    /// How long it is left while that place starts none like it, ms.
    pub wait_ms: u64,
    /// The place is a queue whose workers have yet to arrive.
    pub is_awaited: bool,
}

/// What speaks against a place, the gravest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Flaws {
    is_suspect: bool,
    /// These four hold only for jobs that have failed before.
    queue_fails: bool,
    machine_fails: bool,
    failed_here: bool,
    grade: u8,
    is_far: bool,
}

impl Flaws {
    /// Why a place with these flaws is preferred to a worse one.
    fn advantage_over(self, worse: Flaws) -> Why {
        match self {
            _ if worse.is_suspect && !self.is_suspect => Why::Suspect,
            _ if Flaws { is_far: true, ..self } == worse => Why::Far,
            _ => Why::Failed,
        }
    }
}

/// What a node knows of all places.
pub struct Places<'a, 'm> {
    pub meta: &'a MetaView,
    pub askers: &'a Askers,
    pub mark: &'a dyn Fn(&Place) -> Option<&'m Mark>,
    /// As [`Health::grade`](super::health::Health::grade).
    pub grade: &'a dyn Fn(&Place, &str) -> u8,
    /// Unix time, and the time by which askers are noted.
    pub wall_ms: u64,
    pub mono_ms: u64,
}

impl Places<'_, '_> {
    /// The place for which a worker at `here` leaves jobs of this class. `None`: it takes them.
    pub fn better(&self, class: &ClassKey, here: &Place) -> Option<Better> {
        let queue = self.meta.queue_by_id(here.queue)?;
        let flaws = self.flaws(class, queue, here);
        if flaws == Flaws::default() {
            return None;
        }
        // A machine that is full asks for nothing.
        let is_bound = class.queue == here.queue;
        let runs = |mark: &Mark| if is_bound { mark.neighbours_run } else { mark.others_run };
        let others_run = here.and_queue().any(|place| (self.mark)(&place).is_some_and(runs));
        let better = |why, place| {
            let factor = if why == Why::Failed && others_run { BUSY_FACTOR } else { 1 };
            Some(Better { why, place, wait_ms: self.wait_ms(why) * factor, is_awaited: false })
                .filter(|better| better.wait_ms > 0)
        };
        let found = self.candidates(class, queue, flaws).find_map(|other| self.better_at(other, class, flaws));
        if let Some((why, place, its_flaws)) = found {
            // That machine may leave the job for an awaited queue, and then this one must not take it either.
            return self.awaited(class, queue, its_flaws).or_else(|| better(why, Some(place)));
        }
        match (flaws.is_suspect, flaws.queue_fails || flaws.machine_fails) {
            (true, _) if others_run => better(Why::Suspect, None),
            (false, true) if others_run => better(Why::Failed, None),
            _ => self.awaited(class, queue, flaws),
        }
    }

    /// The queues that may have a place with fewer flaws, those near the input first.
    fn candidates<'q>(
        &'q self,
        class: &'q ClassKey,
        here: &'q QueueEntry,
        than: Flaws,
    ) -> impl Iterator<Item = &'q QueueEntry> {
        let is_only_far = than == Flaws { is_far: true, ..Flaws::default() };
        // There may be hundreds of queues and of such classes, but only a few queues are near.
        let near = class.storages().flat_map(|storage| self.meta.readers(storage));
        let near = near.filter(|queue| self.meta.is_in(queue.id, class.queue));
        let all = self.meta.queues_of(class.queue).chain((class.queue == here.id).then_some(here));
        near.chain((!is_only_far).then_some(all).into_iter().flatten())
    }

    /// A queue with fewer flaws whose workers are still expected.
    fn awaited(&self, class: &ClassKey, here: &QueueEntry, than: Flaws) -> Option<Better> {
        let limit_ms = self.meta.setting(&setting::WORKER_ARRIVAL_S) * 1_000;
        // Only grave flaws justify this wait. A first attempt waits for nothing but a queue near its input.
        let is_retry = class.avoid != 0 && self.wait_ms(Why::Failed) > 0;
        let than = Flaws { is_suspect: than.is_suspect && is_retry, machine_fails: false, grade: 0, ..than };
        if than == Flaws::default() || limit_ms == 0 {
            return None;
        }
        let awaited = self.candidates(class, here, than).filter(|queue| queue.id != here.id).filter_map(|queue| {
            let place = Place::new(queue.id, "");
            let flaws = Some(Flaws { grade: 0, ..self.flaws(class, queue, &place) }).filter(|flaws| *flaws < than)?;
            let why = flaws.advantage_over(than);
            let wait_ms = if why == Why::Far { limit_ms.min(self.wait_ms(why)) } else { limit_ms };
            let is_expected = wait_ms > 0
                && self.may_get_workers(queue, class)
                && self.askers.wait_for(queue.id, self.mono_ms, limit_ms);
            is_expected.then_some(Better { why, place: Some(place), wait_ms, is_awaited: true })
        });
        // Visits all queues, so that their waits run at the same time and not one after the other.
        awaited.reduce(|first, _| first)
    }

    /// Whether the queue has no idle worker, and by its description a new one could take the jobs.
    fn may_get_workers(&self, queue: &QueueEntry, class: &ClassKey) -> bool {
        if !queue.is_open(self.wall_ms)
            || self.meta.is_excluded(&queue.name, "", self.wall_ms)
            || self.askers.of(queue.id, self.mono_ms.saturating_sub(PRESENT_MS)).next().is_some()
        {
            return false;
        }
        let offer = WorkerOffer { body_types: [(*class.body_type).into()].into(), ..WorkerOffer::any_for(class) };
        let offer = if queue.state_at(self.wall_ms) == QueueState::Test { offer.in_test_queue() } else { offer };
        offer.mismatch_at(queue, class).is_none()
    }

    /// A machine of this queue that could take the jobs and has fewer flaws.
    fn better_at(&self, queue: &QueueEntry, class: &ClassKey, than: Flaws) -> Option<(Why, Place, Flaws)> {
        let is_open =
            if queue.id == class.queue { queue.gives_leases(self.wall_ms) } else { queue.is_open(self.wall_ms) };
        let in_test = queue.state_at(self.wall_ms) == QueueState::Test;
        self.askers.of(queue.id, 0).filter(|_| is_open).find_map(|asker| {
            let place = Place { queue: queue.id, machine: asker.machine.clone() };
            let flaws = Some(self.flaws(class, queue, &place)).filter(|flaws| *flaws < than)?;
            let why = flaws.advantage_over(than);
            let takes = self.mono_ms.saturating_sub(asker.at_ms) <= self.wait_ms(why).max(PRESENT_MS)
                && asker.offer.mismatch_at(queue, class).is_none()
                && (!in_test || asker.offer.clone().in_test_queue().fits(class))
                && !self.meta.is_excluded(&queue.name, &asker.machine, self.wall_ms);
            takes.then_some((why, place, flaws))
        })
    }

    fn flaws(&self, class: &ClassKey, queue: &QueueEntry, place: &Place) -> Flaws {
        let mark = |place: &Place| (self.mark)(place).filter(|mark| mark.concerns(&class.handler()));
        let of_queue = mark(&Place::new(place.queue, ""));
        let of_machine = if place.is_queue() { None } else { mark(place) };
        let is_included = || {
            let decided = self.meta.exclusion(&queue.name, &place.machine, self.wall_ms);
            self.meta.setting(&setting::EXCLUDE_FAILING) == 0
                || decided.is_some_and(|(_, e)| e.state == State::Included)
        };
        let is_retry = class.avoid != 0 && self.wait_ms(Why::Failed) > 0;
        let is_suspect =
            of_queue.into_iter().chain(of_machine).any(|mark| mark.is_suspect_for(&class.owner, &class.handler()));
        Flaws {
            is_suspect: is_suspect && !is_included(),
            queue_fails: is_retry && of_queue.is_some_and(|mark| mark.jobs > 1),
            machine_fails: is_retry && of_machine.is_some(),
            failed_here: is_retry && class.avoid == queue.id,
            grade: if is_retry { (self.grade)(place, &class.owner) } else { 0 },
            is_far: !class.near.is_empty() && !class.storages().any(|storage| queue.reads_from(storage)),
        }
    }

    fn wait_ms(&self, why: Why) -> u64 {
        let schema = match why {
            Why::Suspect => &setting::PROBE_EVERY_S,
            Why::Failed => &setting::RETRY_ELSEWHERE_S,
            Why::Far => &setting::NEAR_DATA_S,
        };
        self.meta.setting(schema) * 1_000
    }
}

#[cfg(test)]
mod tests;
