//! Picks the jobs for a worker from a shard's ready index.

mod at_once;

pub use at_once::NewJobs;

use super::Place;
use super::caps::Capped;
use super::facts::Facts;
use super::filter::WorkerOffer;
use super::preference::{Better, Why};
use super::query::{LeaseQuery, Probe, Selection};
use super::ready::{Popped, ReadyClass, ReadyIndex, Wanted};
use super::reservation::{Passed, Shelf, free};
use super::usage::OwnerHash;
use super::withheld::Withheld;
use crate::base::limits::LEASE_JOBS_MAX;
use crate::meta::{MetaView, QueueEntry};
use crate::records::class::ClassKey;
use moso_proto::counts::{self, Counts};
use moso_proto::object::{Queue, QueueState};
use moso_proto::pilot;
use moso_proto::v1::Resources;
use std::sync::Arc;

/// Maximum number of full caps that a request looks past for a wide job.
const FULL_CAPS_MAX: usize = 8;

/// What a node knows about where jobs prefer to run.
pub trait Preferences {
    /// The place for which a worker at `here` leaves jobs of this class.
    fn better_place(&self, class: &ClassKey, here: &Place) -> Option<Better>;
    /// Whether jobs keep failing at this place.
    fn is_suspect(&self, place: &Place) -> bool;
}

/// Who receives a lease, and how much they can take.
#[derive(Clone, Debug, Default)]
pub struct Recipient {
    pub session: u64,
    pub worker: Arc<str>,
    pub ttl_ms: u32,
    /// The number of the session's request. It wraps around.
    pub request: u32,
    /// The maximum resources and counts of all leased jobs together.
    pub total: Resources,
    pub counts: Counts,
    /// The worker's queue. The jobs move to it; 0 leaves them where they are.
    pub queue: u32,
    /// Only jobs that lose nothing if this attempt fails.
    pub spare_only: bool,
}

impl Recipient {
    pub(crate) fn room(&self) -> Room {
        Room { resources: Some(self.total), counts: self.counts.clone() }
    }
}

/// What is left of a recipient's resources while jobs are added to a lease.
pub(crate) struct Room {
    /// `None`: one of them is used up.
    resources: Option<Resources>,
    counts: Counts,
}

impl Room {
    /// Takes what a job needs, and returns whether it fits.
    pub(crate) fn take(&mut self, class: &ClassKey) -> bool {
        let needs = class.needs();
        let fits =
            self.resources.is_some_and(|left| left.fits(&needs)) && counts::take(&mut self.counts, &class.counts());
        if fits {
            self.resources = self.resources.and_then(|left| left.without(&needs));
        }
        fits
    }
}

/// Which jobs a worker takes.
#[derive(Clone, Debug)]
pub struct LeaseFilter {
    /// The worker's queue.
    pub queue: QueueEntry,
    /// The queue, and those of its pools from which the worker takes jobs.
    pub sources: Vec<u32>,
    /// Only jobs of this task.
    pub task: Option<u64>,
    pub max: usize,
    pub place: Place,
    pub selection: Selection,
    /// The tasks whose jobs the worker has just returned.
    pub withheld: Withheld,
    offer: WorkerOffer,
    /// The maximum cores of all jobs together.
    cores: u64,
    is_probe: bool,
}

/// The lease duration for jobs with bodies of this type, in a queue whose duration is `queues_ms`. PanDA's pilots rarely
/// report, so the default does not apply to them.
pub(crate) fn lease_ms(body_type: &str, queues_ms: u32) -> u32 {
    let for_pilot = *body_type == *pilot::BODY_TYPE;
    if for_pilot && queues_ms == Queue::default().lease_ttl_ms { pilot::LEASE_MS } else { queues_ms }
}

/// The offer as restricted by the queue's current state. `None`: the worker gets nothing from the queue.
pub fn offer_at(queue: &QueueEntry, offer: WorkerOffer, now_ms: u64) -> Option<WorkerOffer> {
    let in_test = queue.state_at(now_ms) == QueueState::Test;
    queue.gives_leases(now_ms).then(|| if in_test { offer.in_test_queue() } else { offer })
}

impl LeaseFilter {
    /// Returns `None` if the queue grants no leases to this worker now.
    pub fn new(query: LeaseQuery, meta: &MetaView, now_ms: u64) -> Option<(LeaseFilter, Recipient)> {
        let queue = meta.queue_by_id(query.queue)?;
        let offer = offer_at(queue, query.offer, now_ms)?;
        let sources = meta.sources(queue.id, now_ms);
        if query.probe.is_none() && meta.is_excluded(&queue.name, &query.machine, now_ms) {
            return None;
        }
        let recipient = Recipient {
            session: query.session,
            worker: query.worker,
            ttl_ms: queue.queue.lease_ttl_ms,
            request: query.request,
            total: query.total,
            counts: offer.counts.clone(),
            queue: if sources.len() > 1 { queue.id } else { 0 },
            spare_only: query.probe == Some(Probe::Spare),
        };
        let filter = LeaseFilter {
            queue: queue.clone(),
            sources,
            task: query.task,
            max: (query.max as usize).min(LEASE_JOBS_MAX),
            place: Place { queue: queue.id, machine: query.machine },
            selection: query.selection,
            withheld: Withheld::default(),
            offer,
            cores: if query.total.cores == 0 { u64::MAX } else { query.total.cores.into() },
            is_probe: query.probe.is_some(),
        };
        Some((filter, recipient))
    }

    /// Whether jobs of this class fit the worker and the limits of its queue.
    pub fn fits(&self, class: &ClassKey) -> bool {
        self.offer.mismatch_at(&self.queue, class).is_none()
    }

    /// The place for which the worker leaves jobs of this class. A probe may be any job.
    pub fn better(&self, class: &ClassKey, preferences: &dyn Preferences) -> Option<Better> {
        if self.is_probe { None } else { preferences.better_place(class, &self.place) }
    }

    /// Takes the selected jobs from the index. Also returns the job for which the worker should reserve resources.
    pub fn pick(
        &self,
        index: &ReadyIndex,
        facts: &Facts,
        preferences: &dyn Preferences,
    ) -> (Vec<Popped>, Option<Passed>) {
        let Selection { turns, any_turn, above, by_age, full, is_filler, .. } = &self.selection;
        let is_suspect = preferences.is_suspect(&self.place);
        if full.contains(&Capped::Queue(self.queue.id)) || *is_filler && is_suspect {
            return Default::default();
        }
        let may_start = |class: &ReadyClass| {
            !full.iter().any(|capped| capped.counts(class))
                && class.has_other_than(&self.withheld)
                && self.better(class, preferences).is_none_or(|to| class.leave(facts.mono_ms) >= to.wait_ms)
        };
        let cores = std::cell::Cell::new(self.cores);
        let wanted = Wanted {
            fits: &|class| Some(facts.rank(class.share, class.priority())) > *above,
            took: &|class, jobs| {
                cores.set(cores.get().saturating_sub(jobs as u64 * u64::from(class.cores.max(1))));
                // Once the wait is over, all jobs may go where they do not prefer, but only one to a suspect place.
                if class.is_left() && self.better(class, preferences).is_none_or(|to| to.why == Why::Suspect) {
                    class.wait_anew();
                }
            },
            rank: &|share| facts.order.rank(share),
            room: &|share| facts.order.room(share, self.max as u64),
            weight: &|owner| facts.weights.of(OwnerHash::of(owner)) as u64,
            withheld: &self.withheld,
            by_age: *by_age,
            max: if is_suspect { 1 } else { self.max },
            cores: self.cores,
            until_ms: u64::MAX,
            now_ms: facts.wall_ms,
        };
        let mut popped = Vec::with_capacity(self.max.min(128));
        if turns.is_empty() {
            let passed = self.take(index, &wanted, &may_start, facts, &mut popped);
            return (popped, passed);
        }
        for turn in turns {
            let is_its = |class: &ReadyClass| (class.id().0, class.priority()) == (turn.class, turn.priority);
            let is_plain = |class: &ReadyClass| {
                is_its(class) && !class.has_counts() && Capped::of(self.queue.id, class, &facts.meta).is_empty()
            };
            let (before, max) = (popped.len(), (wanted.max - popped.len()).min(turn.jobs as usize));
            let part = Wanted { fits: &is_its, max, cores: cores.get(), until_ms: turn.until_ms, ..wanted };
            let mut passed = None;
            if *is_filler || turn.horizon_ms > turn.until_ms {
                let ahead = Wanted { fits: &is_plain, until_ms: turn.horizon_ms, ..part };
                passed = self.take(index, &ahead, &may_start, facts, &mut popped);
            }
            if popped.len() == before && passed.is_none() && !is_filler {
                passed = self.take(index, &part, &may_start, facts, &mut popped);
            }
            let passed = passed.filter(|_| before == 0);
            if passed.is_some() || popped.len() == wanted.max || popped.is_empty() && !any_turn {
                return (popped, passed);
            }
        }
        (popped, None)
    }

    /// Takes those of the `selected` jobs that fit the worker and may start.
    fn take(
        &self,
        index: &ReadyIndex,
        selected: &Wanted<'_>,
        may_start: &dyn Fn(&ReadyClass) -> bool,
        facts: &Facts,
        out: &mut Vec<Popped>,
    ) -> Option<Passed> {
        let fits = &|class: &ReadyClass| (selected.fits)(class) && self.fits(class) && may_start(class);
        let (wanted, queues) = (&Wanted { fits, ..*selected }, &self.sources[..]);
        let Some(reservation) = &self.selection.reservation else {
            index.pop_any(queues, wanted, out);
            return None;
        };
        let idle = self.offer.when_idle(reservation.machine);
        let fits_idle = &|class: &ReadyClass| {
            (selected.fits)(class) && idle.mismatch_at(&self.queue, class).is_none() && may_start(class)
        };
        let held = full_caps(index, queues, wanted, fits_idle, facts);
        let fits_machine = &|class: &ReadyClass| fits_idle(class) && !held.iter().any(|capped| capped.counts(class));
        let rank = &|class: &ReadyClass| facts.rank(class.share, class.priority());
        Shelf { index, queues, wanted, free: free(&self.offer), fits_machine, rank }.pop(reservation, out)
    }
}

/// The caps that hold back the wide jobs for which a worker would otherwise reserve resources.
fn full_caps(
    index: &ReadyIndex,
    queues: &[u32],
    wanted: &Wanted<'_>,
    fits_machine: &dyn Fn(&ReadyClass) -> bool,
    Facts { meta, usage, .. }: &Facts,
) -> Vec<Capped> {
    let mut full = Vec::<Capped>::new();
    while meta.caps_running_jobs() && full.len() < FULL_CAPS_MAX {
        let fits = &|class: &ReadyClass| fits_machine(class) && !full.iter().any(|capped| capped.counts(class));
        let best = index.first(queues, &Wanted { fits, ..*wanted });
        let Some(wide) = best.filter(|best| !(wanted.fits)(best)) else { break };
        let holds =
            |(capped, cap): &(Capped, u64)| capped.used(usage).is_some_and(|used| used + capped.cost(&wide) > *cap);
        let Some((capped, _)) = Capped::of(0, &wide, meta).into_iter().find(holds) else { break };
        full.push(capped);
    }
    full
}
