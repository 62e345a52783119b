//! Decides whether a replica may be destroyed and rebuilt on the same node.

use moso_proto::object::ShardTable;
use moso_proto::shards::node_of;
use std::collections::BTreeSet;

/// What a node has heard of the others. Replicas are named by shard and node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    pub up: BTreeSet<u32>,
    /// Shards without a leader that the node can reach.
    pub leaderless: BTreeSet<u16>,
    /// Replicas that cannot read all of their state, including the lost ones.
    pub damaged: BTreeSet<(u16, u32)>,
    /// Replicas that have lost their log and their vote.
    pub lost: BTreeSet<(u16, u32)>,
    /// Replicas that cannot catch up for lack of disk space.
    pub crowded: BTreeSet<(u16, u32)>,
}

/// Checks that a shard can do without the replica on `node` until a new one has been copied there.
///
/// # Errors
/// A message that says why not.
pub fn check_rebuild(table: &ShardTable, shard: u16, node: u32, health: &Health) -> Result<(), String> {
    if health.lost.contains(&(shard, node)) {
        return Ok(());
    }
    let nodes: Vec<u32> = table.wanted(shard).into_iter().map(node_of).collect();
    let is_out = |other: u32| health.lost.contains(&(shard, other)) || health.crowded.contains(&(shard, other));
    let votes = |other: &&u32| **other != node && health.up.contains(other) && !is_out(**other);
    let (left, majority) = (nodes.iter().filter(votes).count(), nodes.len() / 2 + 1);
    let reason = if table.leaving.contains_key(&shard) {
        "a replica change is in progress: wait for it to finish".to_owned()
    } else if left < majority {
        format!(
            "{left} of the shard's {} replicas would be left, and a majority requires {majority}: start or replace \
             the other nodes first",
            nodes.len()
        )
    } else if nodes.iter().filter(votes).all(|other| health.damaged.contains(&(shard, *other))) {
        "the other replicas are damaged too: restore a backup".to_owned()
    } else if health.leaderless.contains(&shard) {
        "the shard has no leader: try again once it has one".to_owned()
    } else {
        return Ok(());
    };
    Err(format!("cannot rebuild the replica of shard {shard} on node {node}, because {reason}"))
}

/// Checks every rebuild in an operator's change of the table.
///
/// # Errors
/// As for [`check_rebuild`].
pub fn check_change(old: &ShardTable, new: &ShardTable, health: &Health) -> Result<(), String> {
    let mut health = health.clone();
    for shard in 1..=old.replicas.len() as u16 {
        let before = [&old.wanted(shard), old.leaving(shard)].concat();
        for node in new.wanted(shard).into_iter().filter(|replica| !before.contains(replica)).map(node_of) {
            if before.iter().any(|&replica| node_of(replica) == node) {
                check_rebuild(old, shard, node, &health)?;
                health.lost.insert((shard, node));
            }
        }
    }
    Ok(())
}

/// Orders a new replica in the place of the one on `node`, if that is safe.
///
/// # Errors
/// As for [`check_rebuild`].
pub fn rebuild(table: &mut ShardTable, shard: u16, node: u32, health: &Health) -> Result<(), String> {
    check_rebuild(table, shard, node, health)?;
    table.redirect(shard, Some(node), Some(node))
}

/// A replica that needs a snapshot for which its node has no room.
#[derive(Clone, Copy, Debug)]
pub struct Crowded {
    pub shard: u16,
    pub missing_bytes: u64,
    /// The size of its outdated state.
    pub held_bytes: u64,
}

/// The replica of a node whose outdated state should make room next. None is given up if all of them together would
/// not free enough for any snapshot.
pub fn to_make_room(replicas: &[Crowded]) -> Option<u16> {
    let held: u64 = replicas.iter().map(|replica| replica.held_bytes).sum();
    let helps = replicas.iter().any(|replica| replica.missing_bytes <= held);
    let rank = |replica: &&Crowded| (replica.held_bytes >= replica.missing_bytes, replica.held_bytes);
    replicas.iter().filter(|replica| helps && replica.held_bytes > 0).max_by_key(rank).map(|replica| replica.shard)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rebuild_needs_a_majority_and_a_sound_copy_elsewhere() {
        let old = ShardTable { replicas: vec![vec![1, 2, 3]], ..ShardTable::default() };
        let mut new = old.clone();
        new.replace(1, Some(1), Some(1)).unwrap();
        let well = || Health { up: [1, 2, 3].into(), ..Health::default() };
        let refusal = |health| check_change(&old, &new, &health).err().unwrap_or_default();
        assert_eq!(refusal(well()), "");
        assert_eq!(refusal(Health { lost: [(1, 1)].into(), ..Health::default() }), "", "nothing is left to destroy");
        assert!(refusal(Health { up: [1, 2].into(), ..well() }).contains("1 of the shard's 3"));
        assert!(refusal(Health { lost: [(1, 3)].into(), ..well() }).contains("1 of the shard's 3"));
        assert!(refusal(Health { damaged: [(1, 2), (1, 3)].into(), ..well() }).contains("damaged too"));
        new.redirect(1, Some(2), Some(2)).unwrap();
        assert!(check_change(&old, &new, &well()).is_err(), "two at once");
    }

    #[test]
    fn an_outdated_state_is_given_up_only_if_that_helps_and_the_others_can_commit() {
        let crowded = |shard, missing_bytes, held_bytes| Crowded { shard, missing_bytes, held_bytes };
        assert_eq!(to_make_room(&[crowded(1, 90, 50), crowded(2, 10, 20)]), Some(2));
        assert_eq!(to_make_room(&[crowded(1, 60, 50), crowded(2, 60, 20)]), Some(1));
        assert_eq!(to_make_room(&[crowded(1, 90, 50), crowded(2, 90, 20)]), None);

        let mut table = ShardTable { replicas: vec![vec![1, 2, 3]], ..ShardTable::default() };
        let health = Health { up: [1, 2, 3].into(), crowded: [(1, 3)].into(), ..Health::default() };
        assert!(check_rebuild(&table, 1, 2, &health).unwrap_err().contains("a majority requires 2"));
        let old = table.wanted(1)[2];
        rebuild(&mut table, 1, 3, &health).unwrap();
        assert!(table.wanted(1)[2] > old && check_rebuild(&table, 1, 3, &health).is_err());
    }
}
