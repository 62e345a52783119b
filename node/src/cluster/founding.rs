//! Keeps a new cluster from being ready until it has its feature level.
//!
//! A cluster starts at the first level, and rises once all its nodes have said which levels they support. Before that, it
//! refuses most features and stores tasks as the oldest version did.

use moso_proto::level;
use std::time::Duration;

/// How long a new cluster waits for a founder that has not started. After that, a majority serves without it.
const ABSENT_FOUNDER_WAIT: Duration = Duration::from_secs(20);

/// Checks that a cluster at `level` is not about to rise from the first one. `nodes` has each node's number, and the highest
/// level that it supports if it is connected. `waited` is the time since this node has known the cluster.
///
/// # Errors
/// What the cluster waits for.
pub fn check(level: u32, nodes: &[(u32, Option<u32>)], waited: Duration) -> Result<(), String> {
    if level > level::FIRST || nodes.iter().any(|(_, supported)| *supported == Some(level::FIRST)) {
        return Ok(());
    }
    match nodes.iter().find(|(_, supported)| supported.is_none()) {
        None => Err("the new cluster is setting its feature level".into()),
        Some(_) if waited >= ABSENT_FOUNDER_WAIT => Ok(()),
        Some((node, _)) => Err(format!("the new cluster is waiting for node {node} before it sets its feature level")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::level::{FIRST, LEVEL};

    #[test]
    fn a_cluster_is_ready_at_the_level_that_it_can_reach() {
        let is_ready = |level, other, waited| check(level, &[(1, Some(LEVEL)), (2, other)], waited).is_ok();
        assert!(!is_ready(FIRST, Some(LEVEL), ABSENT_FOUNDER_WAIT), "it is about to rise");
        assert!(is_ready(FIRST, Some(FIRST), Duration::ZERO), "it cannot rise");
        assert!(is_ready(LEVEL - 1, Some(LEVEL), Duration::ZERO), "an upgrade does not interrupt the service");
        assert!(is_ready(LEVEL, None, Duration::ZERO));
        assert!(!is_ready(FIRST, None, Duration::ZERO));
        assert!(is_ready(FIRST, None, ABSENT_FOUNDER_WAIT));
    }
}
