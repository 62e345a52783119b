//! What a node remembers about the recent leases of its own workers at one queue.

use crate::dispatch::facts::Facts;
use crate::dispatch::hints::ClassHint;
use crate::dispatch::reservation::Balance;
use crate::dispatch::spread::cycle_ms;
use crate::dispatch::usage::Claimant;
use std::collections::BTreeMap;

/// A lease shows in a small cluster's usage after about this time, ms.
pub(super) const WINDOW_MS: u64 = 300;
/// The part of the earlier grants that is kept from one window to the next. They span about 20 seconds.
const KEPT_PER_WINDOW: f64 = 0.985;
/// A class that had no job for a worker is doubted for this long at first, ms. The time doubles with each further miss.
const DOUBT_MS_MIN: u64 = 250;
const DOUBT_MS_MAX: u64 = 60_000;
/// Entries are forgotten when they have not changed for this long, ms.
const FORGET_MS: u64 = 3_600_000;
const MISSES_MAX: usize = 16_384;

/// The window for grants, ms. Where nodes report in rotation, a report is half a cycle old on average.
fn grant_window_ms(facts: &Facts) -> u64 {
    let peers = facts.meta.nodes().len().saturating_sub(1);
    WINDOW_MS.max(WINDOW_MS / 2 + cycle_ms(peers) / 2)
}

/// A sum over the current window, the previous one, and the earlier ones with decaying weight.
#[derive(Clone, Copy, Default)]
struct Recent {
    /// A time in the current window.
    at_ms: u64,
    current: f64,
    previous: f64,
    earlier: f64,
}

impl Recent {
    fn at(self, at_ms: u64, window_ms: u64) -> Self {
        let Recent { current, previous, earlier, .. } = self;
        match (at_ms / window_ms).saturating_sub(self.at_ms / window_ms) {
            0 => self,
            1 => Recent { at_ms, current: 0.0, previous: current, earlier: earlier * KEPT_PER_WINDOW + previous },
            passed => {
                let earlier = (earlier + previous + current) * KEPT_PER_WINDOW.powi(passed.min(1_000) as i32);
                Recent { at_ms, earlier, ..Recent::default() }
            }
        }
    }

    fn add(&mut self, amount: f64, now_ms: u64, window_ms: u64) {
        *self = self.at(now_ms, window_ms);
        self.current += amount;
        // A refund may arrive in the window after its charge.
        self.previous = (self.previous + self.current.min(0.0)).max(0.0);
        self.current = self.current.max(0.0);
    }
}

#[derive(Clone, Copy, Default)]
struct Account {
    granted: Recent,
    /// The cost of the last job.
    job: f64,
    /// The due time of the last task that was served.
    due_ms: u64,
    /// The virtual time of weighted fair queuing at which the claimant's last turn ends.
    turn: f64,
}

/// How well a claimant is served. The lowest comes first.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Standing {
    /// The estimated cores in use, multiplied by the claimant's weight.
    pub load: f64,
    /// The reported cores alone, multiplied by the weight.
    pub reported: f64,
    /// What one more core adds to the load.
    step: f64,
    /// How many more cores may only replace jobs that have ended, and what each one beyond that adds to the step.
    replaceable: f64,
    surcharge: f64,
    pub weight: f64,
    /// Decides between equal loads, for example when there are fewer slots than users.
    pub turn: f64,
    /// The due time up to which the claimant's tasks have had their turn.
    pub served_ms: u64,
}

impl Standing {
    pub fn load_with(&self, cores: f64) -> f64 {
        self.load + cores * self.step + (cores - self.replaceable).max(0.0) * self.surcharge
    }
}

/// How likely a class is to have no job for a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Doubt {
    None,
    /// It had none some time ago, or another class of its owner had none just now.
    Slight,
    /// It had none recently.
    Strong,
}

/// A kind of worker, and the fingerprint of a class.
pub(super) type MissKey = (u64, u64);

#[derive(Default)]
pub struct Ledger {
    pub(super) balance: Option<Balance>,
    leased: Recent,
    accounts: BTreeMap<Claimant, Account>,
    /// The virtual time at which the latest turn began. Nobody can save up turns from before it.
    turn: f64,
    /// When the strong doubt about a class ends, and how long it lasts.
    misses: BTreeMap<MissKey, (u64, u64)>,
    tidied_ms: u64,
}

impl Ledger {
    /// The number of jobs leased in the last complete window.
    pub(super) fn demand(&self, now_ms: u64) -> u64 {
        self.leased.at(now_ms, WINDOW_MS).previous as u64
    }

    /// The number of jobs leased since then.
    pub(super) fn new_demand(&self, now_ms: u64) -> u64 {
        self.leased.at(now_ms, WINDOW_MS).current as u64
    }

    pub(super) fn leased(&mut self, jobs: usize, now_ms: u64) {
        self.leased.add(jobs as f64, now_ms, WINDOW_MS);
        if now_ms >= self.tidied_ms + FORGET_MS {
            self.tidied_ms = now_ms;
            let turn = self.turn;
            self.accounts.retain(|_, of| of.turn > turn || of.granted.at_ms + FORGET_MS > now_ms);
            self.misses.retain(|_, (until_ms, _)| *until_ms + FORGET_MS > now_ms);
        }
    }

    /// Corrects the reported cores of a claimant by the leases that reports do not include yet.
    ///
    /// The other nodes probably make the same choices at the same time, so each lease counts once for every node. But
    /// most leases of short jobs only replace jobs that have ended. They count for less, in the ratio of the running
    /// cores to those granted earlier.
    pub(super) fn standing(&self, claimant: Claimant, queue: u32, facts: &Facts) -> Standing {
        let account = self.accounts.get(&claimant).copied().unwrap_or_default();
        let Recent { current, previous, earlier, .. } = account.granted.at(facts.mono_ms, grant_window_ms(facts));
        let running = facts.usage.claims.get(&(queue, claimant)).copied().unwrap_or(0) as f64;
        let (weight, nodes) = (facts.weights.of(claimant.owner), facts.meta.nodes().len().max(1) as f64);
        let step = weight * nodes.min((running + nodes) / (earlier + 1.0));
        // Without counting the next job, the owner of wide jobs would end up ahead after every turn.
        let next = account.job.min(running);
        // Leases beyond the running cores and the usual turnover are growth, and count in full. Otherwise the user who
        // is slightly behind would get all slots that become free at once, and the parts would oscillate.
        let turnover = previous.max(earlier * (1.0 - KEPT_PER_WINDOW));
        let growth = current - running.max(2.0 * turnover);
        // On a single node, counting them only once would leave the oscillation undamped.
        let surcharge = (weight * nodes - step).max(2.0 * (weight - step));
        Standing {
            load: (running + next) * weight + (current + previous) * step + growth.max(0.0) * surcharge,
            replaceable: (-growth).max(0.0),
            surcharge,
            reported: running * weight,
            step,
            weight,
            served_ms: account.due_ms,
            turn: account.turn.max(self.turn),
        }
    }

    /// Charges cores before they are leased, so that concurrent requests choose other users. A negative number refunds
    /// cores that were not leased.
    pub(super) fn charge(&mut self, claimant: Claimant, cores: f64, facts: &Facts) {
        self.accounts.entry(claimant).or_default().granted.add(cores, facts.mono_ms, grant_window_ms(facts));
    }

    /// Records that a claimant has had a turn.
    pub(super) fn served(&mut self, class: &ClassHint, weighted_cores: f64) {
        let account = self.accounts.entry(class.claimant).or_default();
        self.turn = self.turn.max(account.turn);
        account.turn = self.turn + weighted_cores;
        (account.job, account.due_ms) = (class.size.cost.into(), class.due_ms);
    }

    pub(super) fn doubt(&self, key: &MissKey, now_ms: u64) -> Doubt {
        match self.misses.get(key) {
            None => Doubt::None,
            Some((until_ms, _)) if now_ms < *until_ms => Doubt::Strong,
            Some(_) => Doubt::Slight,
        }
    }

    pub(super) fn missed(&mut self, key: MissKey, now_ms: u64) {
        if self.misses.len() >= MISSES_MAX {
            self.misses.clear();
        }
        let (until_ms, lasts_ms) = self.misses.entry(key).or_default();
        if now_ms >= *until_ms {
            *lasts_ms = (*lasts_ms * 2).clamp(DOUBT_MS_MIN, DOUBT_MS_MAX);
            *until_ms = now_ms + *lasts_ms;
        }
    }

    pub(super) fn found(&mut self, key: &MissKey) {
        self.misses.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demand_is_that_of_the_last_complete_window() {
        let mut ledger = Ledger::default();
        ledger.leased(100, 0);
        ledger.leased(20, WINDOW_MS - 1);
        assert_eq!(ledger.demand(WINDOW_MS - 1), 0, "one burst is not a steady demand");
        ledger.leased(5, WINDOW_MS);
        assert_eq!([1, 2, 3].map(|windows| ledger.demand(windows * WINDOW_MS)), [120, 5, 0]);
    }

    #[test]
    fn doubt_lasts_longer_with_each_miss_and_ends_with_a_lease() {
        let (mut ledger, key) = (Ledger::default(), MissKey::default());
        [0, 100, 250].into_iter().for_each(|now_ms| ledger.missed(key, now_ms));
        assert_eq!([749, 750].map(|now_ms| ledger.doubt(&key, now_ms)), [Doubt::Strong, Doubt::Slight]);
        ledger.found(&key);
        assert_eq!(ledger.doubt(&key, 300), Doubt::None);
    }
}
