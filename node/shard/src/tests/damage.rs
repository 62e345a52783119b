use super::cluster::{Cluster, config, open};
use crate::{Replica, Stale};

/// Replica 2 has acknowledged a command that replica 3 lacks, and then starts from an older copy of its disk.
fn with_stale_replica() -> Cluster {
    let mut cluster = Cluster::led_by_1();
    let old = [2, 3].map(|peer| cluster.node(peer).disk());
    cluster.propose(1, "acknowledged");
    cluster.settle();
    for (peer, disk) in (2..).zip(old) {
        *cluster.node(peer) = open(config(peer), disk).unwrap();
    }
    let term = cluster.replica(1).term();
    cluster.replica(2).relearn(Stale { term, leader: 1 });
    cluster.restart(1);
    cluster
}

#[test]
fn a_stale_replica_elects_nobody_who_may_lack_its_entries() {
    let mut cluster = with_stale_replica();
    for _ in 0..3 {
        cluster.replica(3).campaign().unwrap();
        cluster.settle();
    }
    assert!(cluster.leaders().is_empty() && cluster.replica(2).is_stale());
    cluster.tick(200);
    assert_eq!((cluster.leaders(), cluster.replica(2).is_stale()), (vec![1], false));
    assert_eq!(cluster.node(2).commands(), ["acknowledged"]);
}

#[test]
fn a_witness_votes_and_acknowledges_but_applies_nothing() {
    let mut cluster = Cluster::new(2);
    cluster.elect(1);
    cluster.restart(2);
    let node = cluster.node(2);
    node.replica = Replica::open_witness(config(2), node.disk().durable(), Box::new(node.reader.clone())).unwrap();
    cluster.restart(1);
    cluster.tick(100);
    cluster.propose(1, "committed");
    cluster.tick(10);
    assert_eq!(cluster.node(1).commands(), ["committed"]);
    assert!(cluster.node(2).commands().is_empty());
}

#[test]
fn two_stale_replicas_elect_their_old_leader() {
    let mut cluster = with_stale_replica();
    let term = cluster.replica(1).term();
    cluster.replica(3).relearn(Stale { term, leader: 1 });
    cluster.tick(200);
    assert_eq!(cluster.leaders(), [1]);
    assert_eq!(cluster.node(3).commands(), ["acknowledged"]);
}
