//! Elections and transfers on disks whose writes take many ticks.

use super::cluster::Cluster;
use crate::leadership::{Action, Duty, Leadership, Standing};
use crate::pace::Pace;
use crate::{Error, Message, MessageType, ReplicaConfig};
use std::collections::BTreeMap;

/// A cluster with a node's timeouts, in which each write takes a number of ticks. Replica 1 is preferred.
struct Slow {
    cluster: Cluster,
    write_ticks: BTreeMap<u64, u64>,
    /// When each replica's write ends, and how many appends it has.
    writing: BTreeMap<u64, (u64, usize)>,
    leaderships: BTreeMap<u64, Leadership>,
    duties: BTreeMap<u64, Duty>,
    actions: Vec<(u64, Action)>,
    now: u64,
}

impl Slow {
    fn new(write_ticks: &[u64]) -> Slow {
        let mut cluster = Cluster::with(write_ticks.len() as u64, |peer| ReplicaConfig::new(2, peer));
        cluster.nodes.values_mut().for_each(|node| node.writes_at_once = false);
        let leaderships = cluster.nodes.iter().map(|(peer, node)| (*peer, Leadership::new(&node.replica, 0))).collect();
        let write_ticks = (1..).zip(write_ticks.iter().copied()).collect();
        let (writing, duties, actions) = Default::default();
        Slow { cluster, write_ticks, writing, leaderships, duties, actions, now: 0 }
    }

    /// Runs ticks. With `load`, leaders propose in each.
    fn run(&mut self, ticks: u64, load: bool) {
        for _ in 0..ticks {
            self.now += 1;
            let standings: BTreeMap<u64, Standing> =
                self.cluster.peers().into_iter().map(|p| (p, self.of(p))).collect();
            for (peer, leadership) in &mut self.leaderships {
                let (replica, duty) = (self.cluster.replica(*peer), self.duties.get(peer).unwrap_or(&Duty::Balance));
                replica.tick();
                let action = leadership.tick(replica, *duty, |peer| standings[&peer], self.now * 100);
                self.actions.extend(action.map(|action| (*peer, action)));
                if load {
                    let _ = replica.propose("x".into());
                }
            }
            self.cluster.settle();
            while self.cluster.peers().into_iter().any(|peer| self.write(peer)) {
                self.cluster.settle();
            }
        }
    }

    fn of(&self, peer: u64) -> Standing {
        let ms = self.write_ticks[&peer] * 100;
        let (is_connected, pace) = (!self.cluster.cut.contains(&peer), Pace { best_ms: ms, worst_ms: ms });
        Standing { is_connected, may_lead: !self.duties.contains_key(&peer), is_preferred: peer == 1, pace }
    }

    /// Returns whether a write has ended.
    fn write(&mut self, peer: u64) -> bool {
        let queued = self.cluster.node(peer).writes.len();
        if queued == 0 {
            return false;
        }
        let (end, appends) = *self.writing.entry(peer).or_insert((self.now + self.write_ticks[&peer], queued));
        if end <= self.now {
            self.writing.remove(&peer);
            (0..appends).for_each(|_| self.cluster.write_one(peer));
        }
        end <= self.now
    }

    /// The replica that serves, and its term.
    fn serving(&self) -> Option<(u64, u64)> {
        self.cluster.nodes.iter().find_map(|(peer, node)| Some((*peer, node.replica.serving_term()?)))
    }
}

#[test]
fn equally_slow_disks_need_one_election_and_keep_its_leader() {
    for (size, ticks) in [(3, 3), (3, 7), (3, 20), (3, 29), (3, 100), (5, 29)] {
        let mut slow = Slow::new(&vec![ticks; size]);
        // With random timeouts, three of five may campaign in the same tick, and split the vote.
        (1..=size as u32).for_each(|peer| slow.cluster.replica(peer.into()).set_election_jitter(Some(3 * peer)));
        slow.run(1_000, true);
        assert_eq!(slow.serving(), Some((1, 1)), "{size} replicas, {ticks} ticks");
    }
}

#[test]
fn a_candidate_waits_for_a_voter_that_is_much_slower() {
    for (write_ticks, down) in [(&[0, 200, 0][..], &[3][..]), (&[0, 0, 200, 0, 0], &[4, 5])] {
        let mut slow = Slow::new(write_ticks);
        slow.cluster.cut.extend(down);
        slow.run(1_000, true);
        assert_eq!(slow.serving(), Some((1, 1)), "{write_ticks:?}");
    }
}

#[test]
fn a_late_vote_does_not_make_a_former_leader_lead_its_term_again() {
    for restarts in [false, true] {
        let mut cluster = Cluster::led_by_1();
        cluster.cut.insert(1);
        if restarts {
            cluster.restart(1);
        } else {
            assert!(cluster.replica(1).step_down());
        }
        cluster.replica(1).campaign().unwrap();
        let mut vote = Message { from: 3, to: 1, term: 1, ..Message::default() };
        vote.set_msg_type(MessageType::MsgRequestVoteResponse);
        cluster.replica(1).step(vote).unwrap();
        assert!(!cluster.replica(1).leads());
    }
}

#[test]
fn a_slow_node_gets_its_leadership_only_after_it_has_recovered() {
    let mut slow = Slow::new(&[7, 0, 0]);
    slow.run(300, false);
    assert_eq!(slow.serving(), Some((2, 1)));
    assert!(slow.actions.iter().all(|step| matches!(step, (2, Action::Campaigned | Action::Probed))));
    assert_eq!(slow.actions.last(), Some(&(2, Action::Probed)));
    slow.write_ticks.insert(1, 0);
    slow.run(300, false);
    assert_eq!(slow.serving(), Some((1, 2)));
}

#[test]
fn a_leader_that_has_become_slow_hands_over_once() {
    let mut slow = Slow::new(&[0, 0, 0]);
    slow.run(10, true);
    slow.write_ticks.extend([(1, 7), (2, 7)]);
    slow.run(600, true);
    assert_eq!(slow.serving(), Some((3, 2)));
}

#[test]
fn a_leader_that_yields_passes_over_a_slow_heir_unless_there_is_no_other() {
    for (down, heir) in [(None, 3), (Some(3), 2)] {
        let mut slow = Slow::new(&[0, 7, 0]);
        slow.run(30, false);
        slow.cluster.cut.extend(down);
        slow.duties.insert(1, Duty::Yield);
        slow.run(100, false);
        assert_eq!(slow.serving(), Some((heir, 2)));
    }
}

#[test]
fn a_slow_follower_has_the_last_turn_to_replace_its_leader() {
    for (write_ticks, heir) in [([0, 0, 0], 2), ([0, 3, 0], 3)] {
        let mut slow = Slow::new(&write_ticks);
        slow.run(30, false);
        slow.cluster.cut.insert(1);
        slow.run(100, false);
        assert_eq!(slow.cluster.replica(heir).serving_term(), Some(2));
    }
}

#[test]
fn a_transfer_outlasts_the_election_timeout_while_the_heir_writes() {
    let mut slow = Slow::new(&[29, 29, 29]);
    slow.run(200, true);
    slow.duties.insert(1, Duty::Yield);
    slow.run(400, true);
    let [(1, Action::Campaigned), (1, Action::Transferred(heir))] = slow.actions[..] else {
        panic!("{:?}", slow.actions)
    };
    assert_eq!(slow.serving(), Some((heir, 2)));
}

#[test]
fn a_transfer_to_a_disk_that_hangs_is_given_up_without_an_election() {
    for is_reported in [false, true] {
        let mut cluster = Cluster::led_by_1();
        cluster.node(2).writes_at_once = false;
        cluster.propose(1, "a");
        cluster.replica(1).transfer_leader(2).unwrap();
        cluster.tick(20);
        assert!(matches!(cluster.replica(1).transfer_leader(3), Err(Error::Busy { .. })), "one at a time");
        assert!(cluster.replica(1).is_transferring() && !cluster.replica(1).has_asked_heir());
        if is_reported {
            cluster.replica(1).set_unfit([2].into());
        } else {
            cluster.tick(20);
        }
        cluster.propose(1, "b");
        assert_eq!(cluster.replica(1).serving_term(), Some(1));
    }
}

#[test]
fn a_follower_that_writes_a_snapshot_slowly_is_not_sent_another() {
    let mut cluster = super::snapshots::laggard();
    cluster.send_snapshot(1, 3);
    cluster.node(3).writes_at_once = false;
    cluster.tick(35);
    assert!(cluster.replica(1).staged_snapshot(3).is_some() && cluster.replica(1).take_snapshots_wanted().is_empty());
    cluster.write_all(3);
    cluster.node(3).writes_at_once = true;
    cluster.tick(6);
    assert_eq!(cluster.node(3).commands(), ["a", "b", "c"]);
}
