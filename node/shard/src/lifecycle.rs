//! Decides which replicas a node opens and destroys. The node uses its own view of the shard table, which may be old.
//!
//! Rules for the owner of a group, besides the order of [`Group::turn`](crate::group::Group::turn):
//!
//! - A node opens only replica ids that are greater than all ids its disk ever had, and that were assigned for this
//!   disk. A replica that returned under its old id would have forgotten its votes.
//! - A replica is destroyed only on the basis of a table that is at least as new as the replica. After a start, a
//!   node's view may be older than the replica.
//! - A replica that was removed from the table never returns to it, because it may be destroyed. One that is only
//!   leaving may be wanted again.
//! - A leader follows a table only if it read the table after its term began. An older table may have been replaced,
//!   the newer one applied, and the removed replicas destroyed.

/// A shard table's entries for one shard and one node.
#[derive(Clone, Copy, Debug)]
pub struct Placement<'a> {
    /// The replica that this node should have.
    pub wanted: Option<u64>,
    /// Replicas that are destroyed once the shard has the wanted ones.
    pub leaving: &'a [u64],
    /// The last incarnation assigned on any node.
    pub last_incarnation: u32,
}

/// A node's action for a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Stay,
    /// Opens this replica if its id is new here. Otherwise the replica was lost, and must be replaced by one with
    /// another id.
    Open(u64),
    /// Destroys the local replica.
    Destroy,
}

/// Decides for a shard whose replica on this node is `local`, if there is one.
pub fn decide(local: Option<u64>, placement: Placement<'_>) -> Decision {
    let Placement { wanted, leaving, last_incarnation } = placement;
    let Some(local) = local else { return wanted.map_or(Decision::Stay, Decision::Open) };
    let is_known = local as u32 <= last_incarnation;
    let stays = match wanted {
        Some(wanted) => wanted == local,
        None => leaving.contains(&local),
    };
    if is_known && !stays { Decision::Destroy } else { Decision::Stay }
}

/// The leaving replica that this node has lost. `was_here` says whether an id counts as used on this node.
///
/// The node must report that loss too. The move may be taken back, and until the node has heard of that, others would
/// count on its vote when they decide to rebuild their own replicas.
pub fn lost_while_leaving(local: Option<u64>, placement: Placement<'_>, was_here: impl Fn(u64) -> bool) -> Option<u64> {
    placement.leaving.iter().copied().find(|&id| local.is_none() && placement.wanted.is_none() && was_here(id))
}

/// Whether a replica may be opened now. `waiting` are new replicas whose predecessors on this node are still being
/// destroyed. If one of them were overtaken by a greater id, it would count as lost, and its move could never end.
pub fn may_open(replica: u64, waiting: &[u64]) -> bool {
    waiting.iter().all(|&other| replica < other)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: u64 = 7 << 32 | 3;

    fn placement(wanted: Option<u64>, leaving: &[u64], last_incarnation: u32) -> Placement<'_> {
        Placement { wanted, leaving, last_incarnation }
    }

    #[test]
    fn no_replica_overtakes_one_that_waits_for_its_predecessor() {
        assert_eq!([4, 6, 8].map(|replica| may_open(replica, &[7, 5])), [true, false, false]);
        assert!(may_open(8, &[]));
    }

    #[test]
    fn a_replica_goes_once_the_shard_has_those_that_it_should_have() {
        assert_eq!(decide(Some(LOCAL), placement(Some(LOCAL), &[], 9)), Decision::Stay);
        assert_eq!(decide(Some(LOCAL), placement(None, &[LOCAL], 9)), Decision::Stay);
        assert_eq!(decide(Some(LOCAL), placement(None, &[], 9)), Decision::Destroy);
        assert_eq!(decide(Some(LOCAL), placement(Some(LOCAL + 1), &[LOCAL], 9)), Decision::Destroy, "replaced here");
    }

    #[test]
    fn an_old_table_destroys_nothing() {
        assert_eq!(decide(Some(LOCAL), placement(None, &[], 2)), Decision::Stay);
        assert_eq!(decide(Some(LOCAL), placement(Some(LOCAL - 1), &[], 2)), Decision::Stay);
    }

    #[test]
    fn a_wanted_replica_is_opened() {
        assert_eq!(decide(None, placement(Some(LOCAL), &[], 9)), Decision::Open(LOCAL));
        assert_eq!(decide(None, placement(None, &[], 9)), Decision::Stay);
    }
}
