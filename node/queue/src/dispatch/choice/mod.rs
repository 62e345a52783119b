//! Chooses the shard and the jobs for a lease request, as if the jobs of all shards were in one line.
//!
//! The node compares the classes in its [hints](super::hints), and asks one shard for the class whose turn it is. A hint
//! may be outdated, and it does not tell whether tags, caps or preferences keep a job from this worker. A [`Search`]
//! therefore continues with the next class after a miss, for a bounded number of steps. The [`Ledger`] remembers misses,
//! so that jobs that cannot run do not use up the steps of every request.
//!
//! If that shard has too few of the next jobs for a large request, further shards are asked at the same time.

mod batch;
mod fill;
mod ledger;
mod order;
mod wide;

pub use fill::SHARDS_MAX;
pub use ledger::Ledger;
pub use order::Dice;
pub(super) use order::TOLERANCE_MS;
pub use wide::{Capacity, WideJob};

use super::caps::Capped;
use super::facts::Facts;
use super::filter::WorkerOffer;
use super::hints::{ClassHint, QueueHint};
use super::query::{Findings, LeaseQuery, Part, Selection, Turn};
use super::reservation::free;
use crate::base::hash::mix;
use batch::{Budget, Turns};
use fill::Filler;
use ledger::{Doubt, MissKey};
use moso_proto::setting;
use moso_proto::v1::Resources;
use order::{Candidate, Draw};
use std::cmp::Reverse;
use std::iter::{repeat, repeat_n};
use std::sync::Arc;
use wide::WideSearch;

/// From this [demand](Ledger::demand) on, about 50 jobs per second, a node gives up some precision for throughput.
const BUSY_DEMAND: u64 = 16;
/// A node that has leased this many jobs is busy without waiting for the end of its window.
const SURGE_DEMAND: u64 = 100;
/// Maximum number of jobs by which a busy node looks ahead to fill a batch.
const LOOK_AHEAD_MAX: u64 = 2_048;
/// After this many misses, a search skips the classes about which it has strong doubts, and then any doubts.
const MISSES_WITH_STRONG_DOUBT: u32 = 2;
const MISSES_WITH_SLIGHT_DOUBT: u32 = 4;
/// After this many misses, a search takes any job that fits.
const MISSES_MAX: u32 = 8;
/// A search for any job asks one remote shard, or as many as it takes to have asked this many in total.
const REMOTE_MIN: u32 = 3;
/// After this many outdated hints, a search spreads over more and more of the oldest tasks.
const OUTDATED_MAX: u32 = 8;

/// The steps that a search has used in its current round.
#[derive(Default)]
struct Steps {
    misses: u32,
    outdated: u32,
    remote: u32,
    has_swept_remote: bool,
}

/// One request's search for jobs at one queue. Add the hints, then ask the shards that [`Search::next`] returns until
/// any grants leases, and finish with [`Search::end`].
pub struct Search {
    /// As in the [`Selection`] of the current step.
    any_turn: bool,
    above: Option<i32>,
    query: Arc<LeaseQuery>,
    facts: Arc<Facts>,
    /// The largest job that the worker can run, now or later.
    largest: Resources,
    /// A hash of the parts of the offer that hints cannot be checked against.
    kind: u64,
    dice: Dice,
    by_age: bool,
    wide: Option<WideSearch>,
    candidates: Vec<Candidate>,
    /// What the current step has asked for. The turns of unlisted jobs are not sent.
    asked: Turns,
    /// How many jobs the first shard may give.
    max: u32,
    fillers: Vec<Filler>,
    /// The shards of a step share the size limit of a reply, so large bodies allow only a few further ones.
    pub fillers_max: usize,
    full: Vec<Capped>,
    steps: Steps,
}

impl Search {
    /// Without a `capacity`, the worker takes whatever fits and never reserves resources.
    pub fn new(query: Arc<LeaseQuery>, capacity: Option<&Capacity>, facts: Arc<Facts>, mut dice: Dice) -> Self {
        Search {
            largest: capacity.map_or(free(&query.offer), |capacity| capacity.machine),
            kind: kind_of(&query.offer),
            by_age: dice.below(100) < facts.meta.setting(&setting::SLOPPY_DISPATCH_PERCENT),
            dice,
            wide: capacity.map(|capacity| WideSearch::new(query.clone(), capacity.clone(), facts.clone())),
            query,
            facts,
            fillers: Vec::new(),
            fillers_max: usize::MAX,
            max: 0,
            candidates: Vec::new(),
            asked: Vec::new(),
            any_turn: false,
            above: None,
            full: Vec::new(),
            steps: Steps::default(),
        }
    }

    /// Adds a shard's ready jobs in the queue or in one of its pools.
    pub fn add(&mut self, shard: u16, is_local: bool, hint: &QueueHint) {
        let (standing, doubt) = (Default::default(), Doubt::None);
        let candidate = |rank, is_listed, hint| Candidate {
            shard,
            is_local,
            rank,
            is_listed,
            hint,
            standing,
            doubt,
            is_tried: false,
        };
        // The time is left to the shard, because it depends on the speed of the site.
        for class in hint.classes.iter().filter(|class| self.largest.fits(&class.size.needs)) {
            self.candidates.push(candidate(class.rank(&self.facts), true, *class));
        }
        let unknown = ClassHint { ready: hint.ready, fingerprint: shard.into(), ..ClassHint::default() };
        self.candidates.extend(hint.unlisted.map(|rank| candidate(rank, false, unknown)));
    }

    /// Continues with the wide job that [`Search::end`] has recorded for the worker.
    pub fn resume(&mut self, before: WideJob, ledger: &Ledger) {
        self.assess(ledger);
        if let Some(wide) = &mut self.wide {
            wide.resume(before, &self.candidates, ledger, &mut self.dice);
        }
    }

    fn assess(&mut self, ledger: &Ledger) {
        let mut last = None;
        for candidate in &mut self.candidates {
            let claimant = candidate.hint.claimant;
            candidate.standing = match last {
                Some((same, standing)) if same == claimant => standing,
                _ => ledger.standing(claimant, self.query.queue, &self.facts),
            };
            last = Some((claimant, candidate.standing));
            candidate.doubt = candidate.doubt.max(ledger.doubt(&miss_key(self.kind, candidate), self.facts.mono_ms));
        }
    }

    /// The next shards to ask, and the jobs to ask them for. The first has the job whose turn it is.
    pub fn next(&mut self, ledger: &mut Ledger) -> Option<Vec<Part>> {
        self.assess(ledger);
        let demand = ledger.demand(self.facts.mono_ms);
        // Moving quota to the shard whose turn it is takes time, so a busy node uses it where it is.
        if demand >= BUSY_DEMAND {
            self.full.clear();
        } else if self.full.contains(&Capped::Queue(self.query.queue)) {
            return None;
        }
        (self.max, self.fillers) = (self.query.max, Vec::new());
        self.asked = loop {
            if let Some(asked) = self.choose(demand, ledger.new_demand(self.facts.mono_ms)) {
                break asked;
            }
            if !self.wide.as_mut()?.next_round() {
                return None;
            }
            self.steps = Steps::default();
            self.candidates.iter_mut().for_each(|candidate| candidate.is_tried &= candidate.is_listed);
        };
        let (first, _) = self.asked.first()?;
        self.steps.remote += u32::from(!first.is_local);
        for (candidate, cores) in self.costs(self.maxima()) {
            ledger.charge(candidate.hint.claimant, cores, &self.facts);
        }
        let other_shards = self.fillers.len() as u8;
        let selection = Selection {
            turns: self.asked.iter().filter(|(candidate, _)| candidate.is_listed).map(|(_, turn)| *turn).collect(),
            by_age: self.by_age && !first.is_listed,
            reservation: self.wide.as_ref().map(|wide| wide.query(first, &self.candidates, ledger)),
            full: self.full.clone(),
            any_turn: self.any_turn,
            above: self.above,
            is_filler: false,
            other_shards,
        };
        let all = self.maxima().sum();
        let part =
            |shard, max, selection| Part { shard, max, total: fill::part_of(self.query.total, max, all), selection };
        let fillers = self.fillers.iter().map(|Filler { shard, max, turns }| {
            let turns = turns.iter().map(|(_, turn)| *turn).collect();
            part(
                *shard,
                *max,
                Selection { turns, any_turn: true, is_filler: true, other_shards, ..Selection::default() },
            )
        });
        Some([part(first.shard, self.max, selection)].into_iter().chain(fillers).collect())
    }

    fn choose(&mut self, demand: u64, new_demand: u64) -> Option<Turns> {
        let meta = &self.facts.meta;
        let has_window =
            Capped::Queue(self.query.queue).cap(meta) == 0 && self.wide.as_ref().is_none_or(WideSearch::is_idle);
        // A surge may also be new workers that take long jobs, so it must not affect users' parts or capped jobs.
        let is_alike = |of: &Candidate| of.is_sibling(&self.candidates[0]) && of.is_listed && !of.hint.is_limited;
        let is_surge = has_window && new_demand >= SURGE_DEMAND && self.candidates.iter().all(is_alike);
        let demand = if is_surge { demand.max(new_demand) } else { demand };
        let ahead = if demand < BUSY_DEMAND { 0 } else { demand.min(LOOK_AHEAD_MAX) };
        let window = if has_window && self.steps.outdated == 0 { ahead } else { 0 };
        let Search { query, steps, dice, .. } = self;
        let mut pool: Vec<&Candidate> = self.candidates.iter().filter(|candidate| !candidate.is_tried).collect();
        self.wide.iter().for_each(|wide| wide.restrict(&mut pool));
        let least = pool.iter().map(|candidate| candidate.doubt).min()?;
        let tolerated = match steps.misses {
            ..MISSES_WITH_STRONG_DOUBT if demand < BUSY_DEMAND => Doubt::Strong,
            misses if misses < MISSES_WITH_SLIGHT_DOUBT => Doubt::Slight,
            _ => least.min(Doubt::Slight),
        };
        let spread = 1 + 2 * steps.outdated.saturating_sub(OUTDATED_MAX) as usize;
        let (draw, max) = (Draw { by_age: self.by_age, demand, spread, window }, u64::from(query.max));
        (self.any_turn, self.above) = (least > tolerated || steps.misses >= MISSES_MAX, None);
        if self.any_turn {
            let swept = sweep(pool, steps, dice)?.into_iter();
            return Some(swept.map(|own| (*own, batch::turn(own, max, std::iter::empty(), draw))).collect());
        }
        pool.retain(|candidate| candidate.doubt <= tolerated);
        if steps.misses + 1 == MISSES_WITH_SLIGHT_DOUBT && least == Doubt::None {
            // The last chance goes to a random doubted class. Otherwise the first few would hide the others forever.
            let lucky = dice.one_of(pool.iter().filter(|of| of.doubt > least).map(|of| of.hint.fingerprint));
            pool.retain(|of| of.doubt == least || Some(of.hint.fingerprint) == lucky);
        }
        let chosen = order::choose(&pool, draw, dice)?;
        let ranks = |is_listed| pool.iter().filter(move |other| other.is_listed == is_listed).map(|other| other.rank);
        if !chosen.is_listed && !self.by_age {
            self.above = ranks(true).filter(|rank| *rank < chosen.rank).max();
        }
        let lowest = ranks(false).max().min(Some(chosen.rank));
        let fits_now =
            |candidate: &Candidate| candidate.is_listed && free(&query.offer).fits(&candidate.hint.size.needs);
        if max == 1 || !fits_now(chosen) || pool.len() == 1 {
            return Some(vec![(*chosen, batch::turn(chosen, max, pool.into_iter(), draw))]);
        }
        let is_equal = |of: &&Candidate| of.rank == chosen.rank && fits_now(of) && of.doubt <= chosen.doubt;
        let equals: Vec<_> = pool.iter().copied().filter(is_equal).collect();
        let asked = u64::from(fill::sure_jobs(query, &equals));
        // Lower priorities that get nothing must not keep the request from being filled.
        if equals.iter().map(|of| of.hint.ready).sum::<u64>() >= asked {
            pool.retain(|of| of.rank >= chosen.rank || of.hint.claimant.share != chosen.hint.claimant.share);
        }
        // While a job waits for room, only one shard at a time can tell whether the worker should reserve that.
        let is_plain = |of: &&Candidate| !of.is_listed || fits_now(of) && !of.hint.is_limited;
        let fills = has_window && chosen.doubt == Doubt::None && pool.iter().all(is_plain);
        pool.retain(|other| fits_now(other) && other.doubt <= chosen.doubt && Some(other.rank) >= lowest);
        let sure = fill::sure_jobs(query, &pool);
        // Positions are estimates, so a quiet queue leaves half of a large request to later, more exact steps.
        let window = Some(u64::from(sure / 2) + ahead).filter(|window| fills && *window >= BUSY_DEMAND).unwrap_or(0);
        let cores = if query.total.cores == 0 { u64::MAX } else { u64::from(query.total.cores) + ahead };
        let budget = Budget { jobs: max + ahead, cores, asked, window };
        let (turns, elsewhere) = batch::divide(chosen, pool, budget, &self.facts.order, draw);
        self.fillers = fill::choose(&turns, elsewhere, sure, self.facts.wall_ms);
        self.fillers.truncate(self.fillers_max);
        if !self.fillers.is_empty() {
            self.max = sure - self.fillers.iter().map(|filler| filler.max).sum::<u32>();
        }
        Some(turns)
    }

    /// How many jobs each shard of this step may give.
    fn maxima(&self) -> impl Iterator<Item = u32> {
        [self.max].into_iter().chain(self.fillers.iter().map(|filler| filler.max))
    }

    /// What each claimant pays if the shards of this step give these numbers of jobs.
    fn costs(&self, jobs: impl Iterator<Item = u32>) -> impl Iterator<Item = (&Candidate, f64)> {
        let shards = [&self.asked].into_iter().chain(self.fillers.iter().map(|filler| &filler.turns));
        shards.zip(jobs.map(u64::from)).flat_map(|(turns, mut jobs)| {
            turns.iter().map_while(move |(candidate, turn)| {
                let own = jobs.min(turn.jobs.into()).min(candidate.hint.ready);
                jobs -= own;
                (own > 0 && candidate.is_listed).then(|| (candidate, own as f64 * f64::from(candidate.hint.size.cost)))
            })
        })
    }

    /// Sorts the jobs of this step, which come shard by shard, by rank. A worker that prefetches starts them in this
    /// order. Leases do not carry their rank, so it is estimated from the turns and the number that each shard has leased.
    pub fn sort_by_rank<T>(&self, jobs: &mut Vec<T>, leased: &[u32]) {
        let shards = || [&self.asked].into_iter().chain(self.fillers.iter().map(|filler| &filler.turns));
        if self.fillers.is_empty() || shards().flatten().is_sorted_by_key(|(of, _)| Reverse(of.rank)) {
            return;
        }
        let mut ranks = shards().zip(leased).flat_map(|(turns, leased)| {
            let expected = turns.iter().flat_map(|(of, _)| repeat_n(Some(of.rank), of.hint.ready as usize));
            expected.chain(repeat(turns.last().map(|(of, _)| of.rank))).take(*leased as usize)
        });
        let mut ranked: Vec<_> = jobs.drain(..).map(|job| (ranks.next(), job)).collect();
        ranked.sort_by_key(|(rank, _)| Reverse(*rank));
        jobs.extend(ranked.into_iter().map(|(_, job)| job));
    }

    /// Records the answers to a step: the number of jobs that each shard has leased, and its findings.
    pub fn answered(&mut self, leased: &[u32], findings: &[Findings], ledger: &mut Ledger) {
        let Some((findings, of_fillers)) = findings.split_first() else { return };
        let now_ms = self.facts.mono_ms;
        for (candidate, cores) in self.costs(self.maxima()) {
            ledger.charge(candidate.hint.claimant, -cores, &self.facts);
        }
        for (candidate, cores) in self.costs(leased.iter().copied()) {
            ledger.charge(candidate.hint.claimant, cores, &self.facts);
            ledger.served(&candidate.hint, cores * candidate.standing.weight);
        }
        if let (Some(wide), Some(job)) = (&mut self.wide, findings.passed) {
            wide.passed(job);
        }
        let Some(&(first, turn)) = self.asked.first() else { return };
        if !self.any_turn {
            self.asked.truncate(1);
        }
        ledger.leased(leased.iter().sum::<u32>() as usize, now_ms);
        if leased.iter().all(|jobs| *jobs == 0) {
            // Another request has taken these jobs. With the same hints, the next step would ask for them again.
            for (Filler { turns, .. }, found) in std::mem::take(&mut self.fillers).iter().zip(of_fillers) {
                found.left.iter().for_each(|left| self.refresh(&turns[0].0, left));
            }
        }
        if leased.first().is_none_or(|jobs| *jobs == 0) {
            return self.missed(&first, turn, findings, ledger);
        }
        if self.asked.len() == 1 {
            ledger.found(&miss_key(self.kind, &first));
        }
    }

    fn missed(&mut self, first: &Candidate, turn: Turn, findings: &Findings, ledger: &mut Ledger) {
        self.full.extend(findings.full.iter().cloned());
        if self.full.contains(&Capped::Queue(self.query.queue)) {
            // The classes are not at fault, so no doubt is recorded.
            return self.skip_shard(first.shard);
        }
        if let Some(rank) = self.above.filter(|_| findings.left.is_some()) {
            self.steps.misses += 1;
            self.candidates.iter_mut().filter(|other| other.is_same(first)).for_each(|unlisted| unlisted.rank = rank);
            return ledger.missed(miss_key(self.kind, first), self.facts.mono_ms);
        }
        let Some(left) = findings.left.as_ref().filter(|_| first.is_listed) else {
            return self.skip_shard(first.shard);
        };
        if self.steps.outdated + self.steps.misses < 3 * OUTDATED_MAX {
            self.refresh(first, left);
            let is_due = |now: &Candidate| now.is_same(first) && now.hint.due_ms <= turn.until_ms;
            if findings.passed.is_none() && !self.candidates.iter().any(is_due) {
                self.steps.outdated += 1;
                return;
            }
        }
        self.steps.misses += 1;
        let (free, is_late) = (free(&self.query.offer), self.steps.misses >= MISSES_WITH_SLIGHT_DOUBT);
        for other in self.candidates.iter_mut().filter(|other| other.is_listed) {
            if findings.passed.is_some() {
                // Asking for further jobs that do not fit now would change nothing.
                let (size, fits) = (other.hint.size, free.fits(&other.hint.size.needs));
                let is_alike = size == first.hint.size && (!fits || size.counted > 1);
                other.is_tried |= other.is_same(first) || is_alike || is_late && !fits;
            } else if self.asked.iter().any(|(asked, turn)| asked.is_same(other) && other.hint.due_ms <= turn.until_ms)
            {
                other.is_tried = true;
                ledger.missed(miss_key(self.kind, other), self.facts.mono_ms);
            } else if first.doubt == Doubt::None && other.hint.claimant == first.hint.claimant {
                other.doubt = other.doubt.max(Doubt::Slight);
            }
        }
    }

    fn skip_shard(&mut self, shard: u16) {
        self.steps.misses += 1;
        self.candidates.iter_mut().for_each(|other| other.is_tried |= other.shard == shard);
    }

    /// Replaces the candidates of a shard with those in its answer.
    fn refresh(&mut self, asked: &Candidate, left: &[QueueHint]) {
        let old: Vec<_> = self.candidates.extract_if(.., |old| old.shard == asked.shard).collect();
        let kept = self.candidates.len();
        left.iter().for_each(|hint| self.add(asked.shard, asked.is_local, hint));
        for new in &mut self.candidates[kept..] {
            new.is_tried = old.iter().any(|old| old.is_same(new) && old.is_tried);
        }
    }

    /// Records the needs of the jobs that the worker has got, and updates its wide job. Returns whether it reserves
    /// resources, and so must take no jobs from its other queues.
    pub fn end(self, started: impl Iterator<Item = Resources>, job: &mut Option<WideJob>, ledger: &mut Ledger) -> bool {
        self.wide.is_some_and(|wide| wide.end(&started.collect::<Vec<_>>(), job, ledger))
    }
}

/// The candidates of a random shard. If the best jobs fit nobody, all others must still have a chance.
fn sweep<'a>(mut pool: Vec<&'a Candidate>, steps: &mut Steps, dice: &mut Dice) -> Option<Vec<&'a Candidate>> {
    pool.retain(|candidate| candidate.is_local || !steps.has_swept_remote || steps.remote < REMOTE_MIN);
    let least = pool.iter().map(|candidate| candidate.doubt).min()?;
    let drawn = *dice.one_of(pool.iter().filter(|candidate| candidate.doubt == least))?;
    steps.has_swept_remote |= !drawn.is_local;
    pool.retain(|other| (other.shard, other.is_listed) == (drawn.shard, drawn.is_listed));
    pool.sort_by(|a, b| a.compare(b));
    Some(pool)
}

fn miss_key(kind: u64, candidate: &Candidate) -> MissKey {
    (kind, candidate.hint.fingerprint)
}

fn kind_of(offer: &WorkerOffer) -> u64 {
    let names =
        [&offer.resource_type, &offer.label, &offer.owner].into_iter().chain(&offer.tags).chain(&*offer.body_types);
    let counts = offer.capacity_counts.iter().map(|(name, count)| (name.as_str(), *count));
    let parts = names.map(|name| (&**name, 0)).chain(counts);
    let words = parts.flat_map(|(name, count)| name.bytes().map(u32::from).chain([count]));
    let closed = offer.unwritable.as_ref().map_or(0, |names| crate::base::hash::fingerprint(0, names.as_bytes()));
    words.fold(closed ^ u64::from(offer.remaining_s.leading_zeros()), |hash, word| mix(hash ^ u64::from(word)))
}
