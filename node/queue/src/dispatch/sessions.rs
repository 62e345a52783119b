//! Decides when a node asks its workers to connect to another one. They keep their leases when they move.

use std::collections::BTreeMap;

/// A node may be unable to reach a leader for this long before it acts, which covers an election.
const UNREACHED_MS: u64 = 3_000;
/// Maximum number of workers that are sent away in a round. Each causes a TLS handshake and a call to every shard.
const URGENT_MAX: u64 = 1_000;
const BALANCE_MAX: u64 = 100;
/// How long a worker stays at least. One that can reach no other node comes back at once.
const URGENT_STAY_MS: u64 = 5_000;
const BALANCE_STAY_MS: u64 = 60_000;
/// A node keeps this many workers above the mean, or a tenth of the mean if that is more.
const TOLERANCE_MIN: u64 = 2;
/// The fraction of the excess that moves in a round. It is small, because the other nodes' figures lag.
const EXCESS_PART: u64 = 8;
/// How often a worker is asked for an urgent cause. It may have met other nodes with the same trouble before it returns.
const URGENT_ASKS_MAX: u8 = 3;
/// Maximum number of sessions that an episode remembers, which is as many as a node accepts at once.
const REMEMBERED_MAX: usize = 200_000;

/// How well a node can serve workers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Standing {
    /// The number of its workers.
    pub sessions: u64,
    /// The number of shards whose leader it cannot reach.
    pub unreached: u32,
    /// Whether it is being drained or was removed.
    pub is_leaving: bool,
}

/// Why workers are sent away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The node cannot reach leaders that another probably can.
    CutOff,
    /// The node is being drained or was removed.
    Leaving,
    /// The node has more than its share of the workers.
    Crowded,
}

/// The workers to send away in this round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dismissal {
    /// The reason.
    pub cause: Cause,
    /// Their maximum number.
    pub sessions: u64,
    /// How long they must have been connected.
    pub stay_ms: u64,
}

/// Decides one round. `unreached_ms` is the time since this node last reached all leaders, and `others` are the nodes to
/// which it is connected.
pub fn dismissal(own: Standing, unreached_ms: u64, shards: u32, others: &[Standing]) -> Option<Dismissal> {
    let able = || others.iter().filter(|other| !other.is_leaving && other.unreached <= own.unreached);
    let urgent = |cause| Some(Dismissal { cause, sessions: URGENT_MAX, stay_ms: URGENT_STAY_MS });
    if own.unreached > 0 {
        let is_worse = own.unreached > shards / 2 || able().any(|other| other.unreached < own.unreached);
        return urgent(Cause::CutOff).filter(|_| is_worse && unreached_ms >= UNREACHED_MS);
    }
    if own.is_leaving {
        return able().next().and(urgent(Cause::Leaving));
    }
    let mean = (own.sessions + able().map(|other| other.sessions).sum::<u64>()).div_ceil(able().count() as u64 + 1);
    let excess = own.sessions.saturating_sub(mean);
    let sessions = excess.div_ceil(EXCESS_PART).min(BALANCE_MAX);
    (excess > TOLERANCE_MIN.max(mean / 10)).then_some(Dismissal {
        cause: Cause::Crowded,
        sessions,
        stay_ms: BALANCE_STAY_MS,
    })
}

/// Consecutive rounds with the same cause. A worker that keeps coming back has no other node. Asking it again would only
/// add load.
#[derive(Debug, Default)]
pub struct Episode {
    cause: Option<Cause>,
    asks: BTreeMap<u64, u8>,
}

impl Episode {
    /// Starts another episode if the cause has changed.
    pub fn begin_round(&mut self, cause: Option<Cause>) {
        if cause != self.cause || self.asks.len() > REMEMBERED_MAX {
            *self = Episode { cause, asks: BTreeMap::new() };
        }
    }

    /// Whether no worker has been asked yet.
    pub fn is_new(&self) -> bool {
        self.asks.is_empty()
    }

    /// Whether this session may be asked to move.
    pub fn may_ask(&self, session: u64) -> bool {
        let most = if self.cause == Some(Cause::Crowded) { 1 } else { URGENT_ASKS_MAX };
        self.asks.get(&session).is_none_or(|asks| *asks < most)
    }

    /// Notes that these sessions were asked.
    pub fn asked(&mut self, sessions: &[u64]) {
        sessions.iter().for_each(|session| *self.asks.entry(*session).or_default() += 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(sessions: u64, unreached: u32) -> Standing {
        Standing { sessions, unreached, is_leaving: false }
    }

    fn cause(own: Standing, others: &[Standing]) -> Option<Cause> {
        dismissal(own, UNREACHED_MS, 64, others).map(|dismissal| dismissal.cause)
    }

    #[test]
    fn workers_are_sent_away_only_if_another_node_may_do_better() {
        assert_eq!(cause(node(1, 64), &[]), Some(Cause::CutOff));
        assert_eq!(dismissal(node(1, 64), UNREACHED_MS - 1, 64, &[]), None, "an election");
        assert_eq!(cause(node(1, 21), &[node(1, 0)]), Some(Cause::CutOff), "one broken link");
        assert_eq!(cause(node(900, 0), &[node(0, 21), node(0, 21)]), None, "the third node beside that link");
        assert_eq!(cause(node(1, 1), &[node(1, 1), node(1, 1)]), None, "a shard without a leader");
        let leaving = Standing { is_leaving: true, ..node(1, 0) };
        assert_eq!(cause(leaving, &[node(900, 0)]), Some(Cause::Leaving));
        assert_eq!(cause(leaving, &[leaving]), None);
        assert_eq!(cause(node(900, 0), &[leaving]), None);
    }

    #[test]
    fn a_worker_that_keeps_coming_back_stays_until_the_cause_changes() {
        let mut episode = Episode::default();
        for (cause, asks) in [(Cause::CutOff, URGENT_ASKS_MAX), (Cause::Crowded, 1)] {
            for _ in 0..asks {
                episode.begin_round(Some(cause));
                assert!(episode.may_ask(7));
                episode.asked(&[7]);
            }
            episode.begin_round(Some(cause));
            assert!(!episode.may_ask(7) && episode.may_ask(8));
        }
    }

    #[test]
    fn workers_spread_within_two_minutes_and_then_stay() {
        for mut sessions in [[10_000, 0, 0], [5_000, 5_000, 0], [30, 0, 0]] {
            let all: u64 = sessions.iter().sum();
            for (round, from) in (0..200).flat_map(|round| [0, 1, 2].map(|from| (round, from))) {
                let others = [1, 2].map(|step| node(sessions[(from + step) % 3], 0));
                let Some(dismissal) = dismissal(node(sessions[from], 0), 0, 64, &others) else { continue };
                assert!(round < 120, "{sessions:?}");
                for worker in 0..dismissal.sessions as usize {
                    sessions[from] -= 1;
                    sessions[(from + 1 + (worker + round) % 2) % 3] += 1;
                }
            }
            assert!(sessions.iter().all(|own| own * 100 <= all * 40), "{sessions:?}");
        }
    }
}
