//! A leader's lease, during which no other replica can lead.

use crate::limits::LEASE_PROBES_MAX;
use std::collections::VecDeque;

/// Maximum interval between probes, ms.
const PROBE_MS: u64 = 400;

/// How long a leader can be sure that no other replica leads, based on replies from its quorum.
///
/// A majority that answered a probe will not elect another leader within an election timeout of its reply, which was
/// sent after the probe. So the lease starts when a confirmed probe was *sent*, and lasts four fifths of the shortest
/// election timeout. The rest allows for clocks of different speed.
///
/// The lease controls only how a leader treats workers: it expires leases and answers heartbeats. It does not protect
/// data, because a follower that restarts forgets its promise. Data relies on the log.
///
/// All times are milliseconds of one monotonic clock, provided by the owner.
#[derive(Debug)]
pub struct QuorumLease {
    length_ms: u64,
    stall_ms_max: u64,
    /// Unconfirmed probes: context and time of sending, oldest first.
    probes: VecDeque<(u64, u64)>,
    until_ms: Option<u64>,
    last_turn_ms: Option<u64>,
    transferring: bool,
}

impl QuorumLease {
    /// A lease for replicas whose shortest election timeout is `election_ms_min`. If more than `stall_ms_max` pass
    /// between two turns, the process was stalled, and the lease is void.
    pub fn new(election_ms_min: u64, stall_ms_max: u64) -> QuorumLease {
        QuorumLease {
            length_ms: election_ms_min / 5 * 4,
            stall_ms_max,
            probes: VecDeque::new(),
            until_ms: None,
            last_turn_ms: None,
            transferring: false,
        }
    }

    /// Called at the start of each turn. Returns whether the process was stalled before, which voids the lease.
    pub fn turn(&mut self, now_ms: u64) -> bool {
        let stalled = self.stalled(now_ms);
        if stalled {
            self.void();
        }
        self.last_turn_ms = Some(now_ms);
        stalled
    }

    /// Whether to send a probe. Without a lease, one is sent at every chance. `beating`: a heartbeat leaves now, so
    /// an early probe costs no message of its own.
    pub fn wants_probe(&self, now_ms: u64, beating: bool) -> bool {
        let last =
            self.probes.back().map(|(_, sent_ms)| *sent_ms).max(self.until_ms.map(|until| until - self.length_ms));
        let interval = if beating { PROBE_MS / 8 } else { PROBE_MS };
        !self.valid(now_ms) || last.is_none_or(|last| now_ms >= last + interval)
    }

    /// Records that a probe is sent: [`crate::Replica::read_index`] with `context`. Contexts are never reused.
    pub fn sent(&mut self, context: u64, now_ms: u64) {
        if self.transferring {
            return;
        }
        if self.probes.len() == LEASE_PROBES_MAX {
            self.probes.pop_front();
        }
        self.probes.push_back((context, now_ms));
    }

    /// The quorum answered the probe with `context`. Unknown probes are ignored: they were sent before the lease became
    /// void.
    pub fn confirmed(&mut self, context: u64) {
        let Some(position) = self.probes.iter().position(|probe| probe.0 == context) else {
            return;
        };
        let (_, sent_ms) = self.probes[position];
        self.probes.drain(..=position);
        self.until_ms = self.until_ms.max(Some(sent_ms + self.length_ms));
    }

    /// Whether the lease holds at `now_ms`.
    pub fn valid(&self, now_ms: u64) -> bool {
        !self.stalled(now_ms) && self.until_ms.is_some_and(|until_ms| now_ms < until_ms)
    }

    /// The role or term changed: voids the lease and all unanswered probes.
    pub fn reset(&mut self) {
        self.void();
        self.transferring = false;
    }

    /// Follows whether the leader has asked a peer to take over. That peer may then campaign at any moment,
    /// regardless of its voters' promises, so the lease is void. Returns whether the transfer was given up. The peer
    /// may still receive the request to campaign, however late, so the leader must then stop leading in this term.
    pub fn set_transferring(&mut self, transferring: bool) -> bool {
        if transferring {
            self.void();
        }
        std::mem::replace(&mut self.transferring, transferring) && !transferring
    }

    fn void(&mut self) {
        self.probes.clear();
        self.until_ms = None;
    }

    fn stalled(&self, now_ms: u64) -> bool {
        self.last_turn_ms.is_some_and(|last_ms| now_ms.saturating_sub(last_ms) > self.stall_ms_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A lease of 800 ms, with a stall limit of 500 ms, after a turn at 1000 ms.
    fn lease() -> QuorumLease {
        let mut lease = QuorumLease::new(1000, 500);
        lease.turn(1000);
        lease
    }

    fn turns(lease: &mut QuorumLease, from_ms: u64, to_ms: u64) {
        (from_ms..=to_ms).step_by(100).for_each(|now_ms| assert!(!lease.turn(now_ms)));
    }

    #[test]
    fn runs_from_sending_and_not_from_the_answer() {
        let mut lease = lease();
        assert!(!lease.valid(1000));
        lease.sent(1, 1000);
        turns(&mut lease, 1100, 1700);
        assert!(!lease.valid(1700));
        lease.confirmed(1);
        assert!(lease.valid(1700));
        assert!(lease.valid(1799));
        assert!(!lease.valid(1800));
    }

    #[test]
    fn a_later_answer_counts_for_earlier_probes_and_never_shortens() {
        let mut lease = lease();
        lease.sent(1, 1000);
        lease.sent(2, 1100);
        lease.confirmed(2);
        lease.confirmed(1);
        turns(&mut lease, 1100, 1800);
        assert!(lease.valid(1899));
        assert!(!lease.valid(1900));
    }

    #[test]
    fn a_stall_voids_it_and_probes_under_way() {
        let mut lease = lease();
        lease.sent(1, 1000);
        lease.confirmed(1);
        lease.sent(2, 1000);
        assert!(lease.valid(1500));
        assert!(!lease.valid(1501), "a stall counts before the turn that finds it");
        assert!(lease.turn(1501));
        lease.confirmed(2);
        assert!(!lease.valid(1501));
        lease.sent(3, 1501);
        lease.confirmed(3);
        assert!(lease.valid(1501));
    }

    #[test]
    fn a_change_of_leadership_voids_it() {
        let mut lease = lease();
        lease.sent(1, 1000);
        lease.confirmed(1);
        lease.sent(2, 1000);
        lease.reset();
        lease.confirmed(2);
        assert!(!lease.valid(1000));
    }

    #[test]
    fn void_while_transferring_and_a_transfer_may_be_given_up() {
        let mut lease = lease();
        lease.sent(1, 1000);
        lease.confirmed(1);
        lease.sent(2, 1000);
        assert!(!lease.set_transferring(true));
        assert!(!lease.valid(1000));
        lease.sent(3, 1010);
        assert!(lease.set_transferring(false), "the peer may still campaign");
        assert!(!lease.set_transferring(false));
        lease.confirmed(2);
        lease.confirmed(3);
        assert!(!lease.valid(1010));
        lease.sent(4, 1020);
        lease.confirmed(4);
        assert!(lease.valid(1020));
    }

    #[test]
    fn remembers_a_bounded_number_of_probes() {
        let mut lease = lease();
        (0..=LEASE_PROBES_MAX as u64).for_each(|context| lease.sent(context, 1000));
        lease.confirmed(0);
        assert!(!lease.valid(1000));
        lease.confirmed(1);
        assert!(lease.valid(1000));
    }
}
