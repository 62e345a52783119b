//! A leader whose disk hangs: the others commit without it, and take over the leadership.

use super::cluster::Cluster;
use crate::Role;

#[test]
fn a_leader_whose_disk_hangs_hands_its_leadership_over() {
    let mut cluster = Cluster::led_by_1();
    cluster.node(1).writes_at_once = false;
    let position = cluster.propose(1, "a");
    cluster.settle();
    assert!(cluster.replica(1).appends_in_flight() > 0);
    assert_eq!(cluster.replica(1).committed_index(), position.index, "two of three disks are a majority");
    assert!(cluster.node(1).commands().is_empty(), "it applies nothing that it may forget");
    cluster.replica(1).transfer_leader(2).unwrap();
    cluster.settle();
    assert_eq!(cluster.leaders(), [2]);
    // It cannot be elected while its disk hangs.
    assert!(cluster.replica(1).campaign().is_err());
    cluster.propose(2, "b");
    cluster.settle();
    cluster.node(1).writes_at_once = true;
    cluster.write_all(1);
    cluster.settle();
    cluster.tick(10);
    assert_eq!(cluster.node(1).commands(), ["a", "b"]);
}

#[test]
fn a_leader_that_finds_nobody_steps_down_and_another_is_elected() {
    let mut cluster = Cluster::led_by_1();
    cluster.node(1).writes_at_once = false;
    cluster.propose(1, "a");
    cluster.settle();
    assert!(cluster.replica(1).step_down());
    assert!(!cluster.replica(1).step_down(), "it leads no more");
    cluster.settle();
    assert!(cluster.leaders().is_empty());
    assert_eq!(cluster.replica(1).role(), Role::Follower { term: 1, leader: None });
    cluster.tick(30);
    let leaders = cluster.leaders();
    assert!(leaders == [2] || leaders == [3], "{leaders:?}");
    cluster.node(1).writes_at_once = true;
    cluster.write_all(1);
    cluster.propose(leaders[0], "b");
    cluster.settle();
    cluster.tick(10);
    assert_eq!(cluster.node(1).commands(), ["a", "b"]);
}

#[test]
fn one_alone_does_not_step_down() {
    let mut cluster = Cluster::new(1);
    cluster.elect(1);
    assert!(!cluster.replica(1).step_down());
    assert_eq!(cluster.leaders(), [1]);
}

#[test]
fn a_replica_without_space_takes_no_entries_and_catches_up_later() {
    let (mut cluster, mut followers) = (Cluster::led_by_1(), crate::followers::Followers::default());
    let mut behind =
        |cluster: &mut Cluster, now_ms| Vec::from_iter(followers.behind(cluster.replica(1), |_| true, now_ms).clone());
    assert_eq!(behind(&mut cluster, 0), []);
    cluster.replica(3).set_out_of_space(true);
    let position = cluster.propose(1, "a");
    cluster.tick(60);
    assert!(cluster.leaders() == [1] && cluster.replica(3).last_index() < position.index);
    assert_eq!(
        [2_000, 4_000, 9_000].map(|now_ms| behind(&mut cluster, now_ms)),
        [vec![], vec![(3, 4_000)], vec![(3, 4_000)]]
    );
    cluster.replica(3).set_out_of_space(false);
    cluster.tick(10);
    assert_eq!(cluster.node(3).commands(), ["a"]);
    assert_eq!(behind(&mut cluster, 9_500), []);
}

#[test]
fn replies_do_not_pile_up_behind_a_write_that_waits_for_space() {
    let mut cluster = Cluster::led_by_1();
    cluster.node(3).writes_at_once = false;
    cluster.propose(1, "a");
    cluster.settle();
    cluster.replica(3).set_out_of_space(true);
    cluster.tick(600);
    assert!(cluster.replica(3).appends_in_flight() <= crate::limits::UNPERSISTED_MAX);
}
