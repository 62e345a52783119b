//! Decides whether a node can be stopped without making a shard unavailable.

use moso_proto::health::{NodeHealth, Status};
use moso_proto::view::ShardView;

/// The node of each voter, and whether that replica is current.
type Voters = Vec<(u32, bool)>;

/// How long to wait before taking the status. Leaders report every half second, so until then it could still show a
/// replica that has just failed.
pub const DELAY: std::time::Duration = std::time::Duration::from_millis(1_500);

/// # Errors
/// A message that names the shards that need the node, or says that it could not return.
pub fn check_stop(status: &Status, node: u32) -> Result<(), String> {
    let own = status.of(node);
    if own.log_damage.is_some() || own.config_fails || own.unreadable_replicas.contains(&0) {
        return Err("it may not start again: see `moso doctor`".into());
    }
    check(status, node, |voters| {
        let (left, needed) = (voters.iter().filter(|voter| voter.1 && voter.0 != node).count(), voters.len() / 2 + 1);
        let missing = voters.iter().filter(|voter| !voter.1 && voter.0 != node);
        let missing: String =
            missing.map(|(other, _)| format!("; the one on node {other} is down, damaged or behind")).collect();
        (left < needed)
            .then(|| format!("needs {needed} of its {} replicas, but would have {left}{missing}", voters.len()))
    })
}

/// # Errors
/// A message that names the shards in which the node cannot be counted on.
pub fn check_current(status: &Status, node: u32) -> Result<(), String> {
    check(status, node, |voters| {
        voters.contains(&(node, false)).then(|| format!("has no current replica on node {node}"))
    })
}

fn check(status: &Status, node: u32, fault: impl Fn(&Voters) -> Option<String>) -> Result<(), String> {
    if !status.cluster.nodes.iter().any(|known| known.id == node) {
        return Err(format!("node {node} is not a member of the cluster"));
    }
    let is_leaving = |shard| status.moves.iter().any(|one| one.shard == shard && one.from.contains(&node));
    let own = status.cluster.shards.iter().filter(|view| view.replicas.contains(&node) || is_leaving(view.shard));
    let mut faults = own.filter_map(|view| {
        Some((
            view.shard,
            voters(status, view).map_or_else(|why| Some(why.into()), |sets| sets.iter().find_map(&fault))?,
        ))
    });
    // The meta group comes first, and operators know it least.
    let Some((shard, why)) = faults.next_back() else { return Ok(()) };
    let name = if shard == 0 { "the meta group (shard 0)".to_owned() } else { format!("shard {shard}") };
    Err(match faults.count() {
        0 => format!("{name} {why}"),
        more => format!("{name} {why} ({} shards are affected)", more + 1),
    })
}

fn voters(status: &Status, view: &ShardView) -> Result<Vec<Voters>, &'static str> {
    let Status { cluster, moves, .. } = status;
    let disconnected = status.of(cluster.node).disconnected;
    let find = |id| cluster.nodes.iter().find(|node| node.id == id && node.up && !disconnected.contains(&id));
    let leader = status.of(find(view.leader).ok_or("has no leader")?.id);
    let all = vec![view.replicas.iter().map(|node| (*node, true)).collect()];
    let mut sets =
        match (leader.degraded_shards.into_iter().find(|one| one.shard == view.shard), leader.replicated_shards) {
            (Some(degraded), _) => degraded.voters,
            _ if moves.iter().any(|one| one.shard == view.shard) => return Err("is changing its replicas"),
            (_, Some(shards)) if shards.contains(&view.shard) => all,
            _ => return Err("has a new leader, which has not reported yet"),
        };
    for (node, is_current) in sets.iter_mut().flatten() {
        let is_out = |of: &NodeHealth| {
            of.is_stopping || of.disk.exhausted_s.is_some() || of.stale_replicas.contains(&view.shard)
        };
        *is_current &= !status.health.iter().any(|of| of.node == *node && is_out(of));
        *is_current &= find(*node).is_some_and(|node| !node.disk_stuck && !node.damaged_replicas.contains(&view.shard));
    }
    Ok(sets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::health::DegradedShard;
    use moso_proto::view::{Cluster, NodeView};

    /// Node 1 leads shard 7, of which node 4 has no replica.
    fn status(voters: Vec<Voters>) -> Status {
        let nodes = (1..=4).map(|id| NodeView { id, up: true, ..NodeView::default() }).collect();
        let shards = vec![ShardView { shard: 7, leader: 1, replicas: vec![1, 2, 3], ..ShardView::default() }];
        let (mut leader, mut degraded) = (NodeHealth::default(), DegradedShard::default());
        (leader.node, degraded.shard) = (1, 7);
        degraded.voters = voters;
        (leader.replicated_shards, leader.degraded_shards) = (Some(Vec::new()), vec![degraded]);
        Status::new(Cluster { node: 1, nodes, shards, ..Cluster::default() }, 0, vec![leader])
    }

    fn stoppable(now: &Status) -> Vec<u32> {
        (1..=5).filter(|node| check_stop(now, *node).is_ok()).collect()
    }

    #[test]
    fn every_set_of_voters_must_keep_a_current_majority() {
        let (whole, behind) = (vec![(1, true), (2, true), (3, true)], vec![(1, true), (2, true), (3, false)]);
        let mut now = status(vec![whole.clone()]);
        assert_eq!(stoppable(&now), [1, 2, 3, 4]);
        now.health[0].disconnected.push(2);
        assert_eq!(stoppable(&now), [2, 4]);
        now.health[0].degraded_shards.clear();
        assert_eq!(stoppable(&now), [4], "no report is not a good report");

        let now = &status(vec![whole, behind]);
        assert_eq!(stoppable(now), [3, 4]);
        assert!(check_stop(now, 2).unwrap_err().starts_with("shard 7 needs 2 of its 3 replicas, but would have 1"));
        assert_eq!([2, 3].map(|node| check_current(now, node).is_ok()), [true, false]);
    }

    #[test]
    fn a_node_with_a_full_disk_does_not_count_and_one_that_cannot_start_must_stay() {
        let mut now = status(vec![vec![(1, true), (2, true), (3, true)]]);
        now.health[0].disk.exhausted_s = Some(1);
        assert_eq!(stoppable(&now), [1, 4]);
        now.health[0].config_fails = true;
        assert_eq!(stoppable(&now), [4]);
    }
}
