//! Carries a worker's [reservation](crate::dispatch::reservation) from one shard to the next, and from one request to
//! the next.

use super::ledger::{Doubt, Ledger};
use super::order::{Candidate, Dice};
use crate::dispatch::facts::Facts;
use crate::dispatch::query::LeaseQuery;
use crate::dispatch::reservation::{Balance, Passed, ReservationQuery, free, gap_s, leaves};
use moso_proto::v1::{Ending, Resources};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A user counts as fairly served within this fraction of their part plus half a wide job. Each change of a machine from
/// narrow to wide jobs leaves cores idle, so small differences are not worth it.
const DEAD_BAND: f64 = 0.01;

/// What a worker has said about its whole machine.
#[derive(Clone, Debug, Default)]
pub struct Capacity {
    pub machine: Resources,
    /// When its running jobs will end.
    pub endings: Vec<Ending>,
    /// When the worker listed them.
    pub listed_ms: u64,
}

/// The job for which a worker reserves resources or, if that has no floor, the last wide job that it got.
#[derive(Clone, Copy, Debug)]
pub struct WideJob {
    queue: u32,
    job: Passed,
}

/// The order in which a worker that seeks a wide job considers jobs.
#[derive(Clone, Copy, PartialEq)]
enum Round {
    /// Those that outrank the wide job.
    Better,
    /// Those with its needs.
    Alike,
    Rest,
}

pub(super) struct WideSearch {
    query: Arc<LeaseQuery>,
    capacity: Capacity,
    facts: Arc<Facts>,
    /// What the worker looks for first.
    sought: Option<Passed>,
    round: Round,
    /// The best job that it has passed in this search.
    passed: Option<Passed>,
}

impl WideSearch {
    pub fn new(query: Arc<LeaseQuery>, capacity: Capacity, facts: Arc<Facts>) -> Self {
        WideSearch { query, capacity, facts, sought: None, round: Round::Rest, passed: None }
    }

    /// Decides whether the worker continues with the wide job of its previous request.
    pub fn resume(&mut self, before: WideJob, all: &[Candidate], ledger: &Ledger, dice: &mut Dice) {
        let top = all.iter().map(|candidate| candidate.rank).max().filter(|_| before.queue == self.query.queue);
        let Some(rank) = top else { return };
        if before.job.floor.is_some() {
            self.sought = Some(before.job);
        } else if free(&self.query.offer).fits(&before.job.needs) {
            // A worker may run wide jobs of several sizes. The widest that fits is the hardest to make room for again.
            let sizes =
                contenders(rank, all).map(|of| of.hint.size.needs).filter(|needs| free(&self.query.offer).fits(needs));
            let needs = sizes.chain([before.job.needs]).max_by_key(|needs| needs.cores).unwrap_or_default();
            let gives_up = match jobs_behind(needs, rank, all) {
                None => ledger.balance.as_ref().map_or(1.0, Balance::gives_up),
                Some(behind) => f64::from(behind < 0),
            };
            self.sought =
                (dice.below(1_000) as f64 >= gives_up * 1_000.0).then_some(Passed { needs, rank, floor: None });
        }
        self.round = if self.sought.is_some() { Round::Better } else { Round::Rest };
    }

    /// Returns false after the last round.
    pub fn next_round(&mut self) -> bool {
        let next = if self.round == Round::Better { Round::Alike } else { Round::Rest };
        std::mem::replace(&mut self.round, next) != Round::Rest
    }

    /// Whether the worker neither seeks a wide job nor has passed one.
    pub fn is_idle(&self) -> bool {
        self.sought.is_none() && self.passed.is_none()
    }

    fn floor(&self) -> Option<i32> {
        self.passed.and_then(|job| job.floor)
    }

    /// The job for which resources are reserved, and the seconds until they are free. Jobs that fill the gap come in the
    /// last round, so that they never take the resources from the wide job.
    fn gap(&self) -> Option<(Resources, u32)> {
        let job = self.passed.filter(|job| job.floor.is_some() && self.round == Round::Rest)?;
        let since_s = (self.facts.mono_ms.saturating_sub(self.capacity.listed_ms) / 1_000) as u32;
        Some((job.needs, gap_s(free(&self.query.offer), &self.capacity.endings, job.needs).saturating_sub(since_s)))
    }

    /// Removes the candidates that the worker does not consider in this round.
    pub fn restrict(&self, pool: &mut Vec<&Candidate>) {
        let (free, gap) = (free(&self.query.offer), self.gap());
        pool.retain(|Candidate { rank, is_listed, hint, .. }| match (self.round, self.sought) {
            (Round::Better, Some(job)) => Some(*rank) > self.floor().max(Some(job.rank)),
            (Round::Alike, Some(job)) => {
                self.floor().is_none() && *rank >= job.rank && (!is_listed || hint.size.needs == job.needs)
            }
            _ if !is_listed || Some(*rank) > self.floor() => true,
            _ => gap.filter(|_| free.fits(&hint.size.needs)).is_some_and(|(kept, gap_s)| {
                (1..=gap_s).contains(&hint.size.run_s) || hint.size.counted == 0 && leaves(free, hint.size.needs, kept)
            }),
        });
    }

    pub fn query(&self, chosen: &Candidate, all: &[Candidate], ledger: &Ledger) -> ReservationQuery {
        let (session, now_ms, needs) = (self.query.session, self.facts.mono_ms, chosen.hint.size.needs);
        let (jobs_min, allowed) = ledger.balance.as_ref().map_or((0, true), |balance| {
            let alike = all.iter().filter(|other| {
                other.is_listed
                    && (other.rank, other.hint.size) == (chosen.rank, chosen.hint.size)
                    && !other.is_same(chosen)
            });
            let jobs_min = balance.jobs_min(session, chosen.is_listed.then_some(needs), now_ms);
            // The other nodes probably let as many of their workers reserve as this one does.
            let reserving = balance.against_equals(session, now_ms) * self.facts.meta.nodes().len() as i64;
            (
                alike.map(|other| other.hint.ready).fold(jobs_min, u64::saturating_sub),
                jobs_behind(needs, chosen.rank, all)
                    .map_or_else(|| balance.allows_against_equals(session, now_ms), |behind| behind > reserving),
            )
        });
        let (sought, gap) = (self.sought.filter(|_| self.round != Round::Rest), self.gap());
        ReservationQuery {
            machine: self.capacity.machine,
            floor: self.floor().max(sought.map(|job| job.rank)),
            gap_s: gap.map_or(0, |(_, gap_s)| gap_s),
            kept: gap.map(|(needs, _)| needs),
            wants: sought.filter(|_| self.round == Round::Alike).map(|job| (job.needs, job.rank)),
            jobs_min,
            against_equals: allowed || sought.is_some_and(|job| job.floor == Some(job.rank)),
        }
    }

    pub fn passed(&mut self, job: Passed) {
        if self.passed.is_none_or(|before| job.floor > before.floor) {
            self.passed = Some(job);
        }
    }

    /// Records the needs of the jobs that the worker has got. Returns whether it reserves resources.
    pub fn end(self, started: &[Resources], wide: &mut Option<WideJob>, ledger: &mut Ledger) -> bool {
        let queue = self.query.queue;
        if let Some(job) = self.passed {
            let running = self.facts.usage.queue_leased.get(&queue).copied().unwrap_or(0);
            ledger.balance.get_or_insert_default().passed(job.needs, self.capacity.machine, running);
        }
        let Some(balance) = &mut ledger.balance else { return false };
        let is_strict = |job: &Passed| job.floor == Some(job.rank);
        let kept = self.passed.filter(|job| job.floor.is_some() && (started.is_empty() || is_strict(job)));
        // A better job came first, but the wide one still waits.
        let kept = kept.or(self.sought.filter(|job| job.floor.is_some() && self.round == Round::Better));
        balance.keeps(self.query.session, kept.map(|job| (job.needs, is_strict(&job))), self.facts.mono_ms);
        started.iter().for_each(|needs| balance.started(needs, self.passed.is_some() && kept.is_none()));
        let got =
            started.iter().rfind(|needs| balance.is_wide(needs)).map(|&needs| Passed { needs, rank: 0, floor: None });
        let earlier = wide.filter(|wide| wide.queue != queue || wide.job.floor.is_none());
        *wide = kept.or(got).map(|job| WideJob { queue, job }).or(earlier);
        kept.is_some()
    }
}

/// The candidates of a rank that can probably run.
fn contenders(rank: i32, all: &[Candidate]) -> impl Iterator<Item = &Candidate> {
    all.iter().filter(move |other| other.is_listed && other.rank == rank && other.doubt == Doubt::None)
}

/// How many more jobs with these needs must run until their owner has the average load of the users who wait at this
/// rank. It is negative if the owner is ahead, and zero within the dead band.
///
/// Returns `None` if the owner's part is too small for one job, or must be shared with their narrower jobs. Then the
/// [`Balance`] makes wide and narrow jobs alternate.
fn jobs_behind(needs: Resources, rank: i32, all: &[Candidate]) -> Option<i64> {
    let wide = contenders(rank, all).filter(|of| of.hint.size.needs == needs).min_by(|a, b| a.compare(b))?;
    let users: BTreeMap<_, _> = contenders(rank, all).map(|of| (of.hint.claimant, of.standing)).collect();
    let cores: f64 = users.values().map(|of| of.reported / of.weight).sum();
    let level = cores / users.values().map(|of| of.weight.recip()).sum::<f64>();
    let (lacks, each) = (level - wide.standing.reported, f64::from(wide.hint.size.cost) * wide.standing.weight);
    let jobs = ((lacks.abs() - DEAD_BAND * level).max(0.0) / each).round().copysign(lacks) as i64;
    let has_others = contenders(rank, all).any(|other| other.is_sibling(wide) && other.hint.size.needs != needs);
    (jobs < 0 || !has_others && users.len() > 1 && level > 0.75 * each).then_some(jobs)
}
