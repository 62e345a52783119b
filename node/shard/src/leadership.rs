//! Decides which replica should lead: when the preferred one campaigns early, when a leader returns the leadership to
//! it, and who follows a leader that must go. Raft elects a leader without any of this, so the facts may be old or wrong.

use crate::limits::TRANSFER_LAG_MAX;
use crate::pace::Pace;
use crate::replica::Replica;
use std::collections::BTreeSet;

/// Interval at which the voters are compared, and the favourite of a group without a leader campaigns, ms.
const LOOK_MS: u64 = 500;
/// Interval at which a leader checks whether another replica should lead, ms. If that one lags too far behind, the next
/// look tries again, because under load it soon catches up for a moment.
const BALANCE_MS: u64 = 5_000;

/// What a node knows of the node of a voter, which may be itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct Standing {
    pub is_connected: bool,
    /// It is not stopping, its disk is neither full nor hung, and its replica is not damaged.
    pub may_lead: bool,
    pub is_preferred: bool,
    pub pace: Pace,
}

/// What a node wants of its own replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// It leads until it is much slower than another.
    Keep,
    /// It also returns the leadership to the preferred node.
    Balance,
    /// It hands the leadership over as soon as another can take it.
    Yield,
    /// It stops leading even without a successor.
    Resign,
}

/// A step that [`Leadership::tick`] has taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Campaigned,
    /// A transfer to this replica has begun.
    Transferred(u64),
    /// The same, because the leader's disk is slow.
    Shed(u64),
    /// An empty entry was proposed, which shows whether the preferred node is still slow.
    Probed,
    SteppedDown,
}

/// The timers of one replica. Times are monotonic, ms.
pub struct Leadership {
    look_at_ms: u64,
    balance_at_ms: u64,
    /// The replica's term at the last tick.
    term: u64,
}

impl Leadership {
    pub fn new(replica: &Replica, now_ms: u64) -> Self {
        Leadership { look_at_ms: now_ms, balance_at_ms: now_ms + BALANCE_MS, term: replica.term() }
    }

    /// Called after each tick of the replica. `standing` describes a voter, given its replica id.
    pub fn tick(
        &mut self,
        replica: &mut Replica,
        duty: Duty,
        standing: impl Fn(u64) -> Standing,
        now_ms: u64,
    ) -> Option<Action> {
        if duty == Duty::Resign && replica.step_down() {
            return Some(Action::SteppedDown);
        }
        let is_new_term = std::mem::replace(&mut self.term, replica.term()) != self.term;
        if replica.awaits_election() || is_new_term && replica.leader().is_none() {
            // An election is under way, and gets its time.
            self.look_at_ms = now_ms + LOOK_MS;
        }
        let yields = matches!(duty, Duty::Yield | Duty::Resign);
        let can_transfer = replica.serving_term().is_some() && !replica.is_transferring();
        if now_ms < self.look_at_ms && !(yields && can_transfer) {
            return None;
        }
        let voters = Voters::new(replica, yields, standing);
        replica.set_unfit(voters.all.iter().map(|(peer, _)| *peer).filter(|peer| !voters.fit.contains(peer)).collect());
        if replica.leader().is_none() && !voters.have_majority() {
            // The next tick looks again, so that no time is lost once the others connect.
            return None;
        }
        self.look_at_ms = now_ms + LOOK_MS;
        if replica.leader().is_none() {
            // A starting cluster thus gets its leaders on the right nodes long before election timeouts expire.
            let campaigns = voters.favourite() == Some(replica.peer());
            if campaigns && replica.campaign().is_err() {
                self.look_at_ms = now_ms;
                return None;
            }
            campaigns.then_some(Action::Campaigned)
        } else if !can_transfer {
            None
        } else if yields {
            voters.hand_over(replica, |_| true).map(Action::Transferred)
        } else if now_ms >= self.balance_at_ms {
            self.balance(replica, duty, &voters, now_ms)
        } else {
            None
        }
    }

    fn balance(&mut self, replica: &mut Replica, duty: Duty, voters: &Voters, now_ms: u64) -> Option<Action> {
        let own = voters.of(replica.peer());
        let preferred = voters.preferred().filter(|peer| duty == Duty::Balance && *peer != replica.peer());
        let is_better = |peer| own.pace.is_always_slower_than(voters.of(peer).pace);
        let action = match preferred {
            Some(peer) if voters.fit.contains(&peer) => {
                replica.transfer_leader(peer).ok()?;
                Some(Action::Transferred(peer))
            }
            _ if voters.fit.iter().any(|peer| is_better(*peer)) => {
                Some(Action::Shed(voters.hand_over(replica, is_better)?))
            }
            Some(peer) if voters.slow.contains(&peer) => replica.propose_empty().ok().map(|_| Action::Probed),
            _ => None,
        };
        self.balance_at_ms = now_ms + BALANCE_MS;
        action
    }
}

/// The voters of a group, compared with each other.
struct Voters {
    all: Vec<(u64, Standing)>,
    /// Those that could lead, and are not slower than another that could.
    fit: BTreeSet<u64>,
    /// The others that could lead.
    slow: BTreeSet<u64>,
}

impl Voters {
    fn new(replica: &Replica, yields: bool, standing: impl Fn(u64) -> Standing) -> Voters {
        let all: Vec<_> = replica.voters().into_iter().map(|peer| (peer, standing(peer))).collect();
        let able =
            || all.iter().filter(|(peer, of)| of.is_connected && of.may_lead && !(yields && *peer == replica.peer()));
        // A quick disk is no reason to wait for a replica that is far behind.
        let progress = replica.progress();
        let is_near = |peer: u64| !progress.iter().any(|of| of.peer == peer && of.lag > TRANSFER_LAG_MAX);
        let is_slow = |of: &Standing| able().any(|(peer, other)| is_near(*peer) && of.pace.is_slower_than(other.pace));
        let those = |slow: bool| able().filter(|(_, of)| is_slow(of) == slow).map(|(peer, _)| *peer).collect();
        Voters { fit: those(false), slow: those(true), all }
    }

    fn of(&self, peer: u64) -> Standing {
        self.all.iter().find(|(voter, _)| *voter == peer).map(|(_, of)| *of).unwrap_or_default()
    }

    fn have_majority(&self) -> bool {
        self.all.iter().filter(|(_, of)| of.is_connected).count() > self.all.len() / 2
    }

    fn preferred(&self) -> Option<u64> {
        self.all.iter().find(|(_, of)| of.is_preferred).map(|(peer, _)| *peer)
    }

    /// The replica that campaigns without waiting for a timeout: the preferred one, or its deputy while it is slow.
    fn favourite(&self) -> Option<u64> {
        let preferred = self.preferred()?;
        if self.slow.contains(&preferred) { self.fit.first().copied() } else { self.fit.get(&preferred).copied() }
    }

    /// Begins a transfer to the fit replica that lags least among those that `is_wanted`.
    fn hand_over(&self, replica: &mut Replica, is_wanted: impl Fn(u64) -> bool) -> Option<u64> {
        let heirs = replica.progress().into_iter().filter(|of| of.active && self.fit.contains(&of.peer));
        let heir = heirs.filter(|of| is_wanted(of.peer)).min_by_key(|of| of.lag)?.peer;
        replica.transfer_leader(heir).ok().map(|()| heir)
    }
}
