//! Keeps new work away from shards whose replicas lack the disk space for it.
//!
//! A minority of disks that other programs have filled counts as a fault, which the shard survives. A disk that the
//! cluster's own data has outgrown stops new work by itself, because that work would take its node out of the shard.

/// What a leader knows about the disk of a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    Enough,
    Low,
    /// Low, and [too small](crate::base::disk_budget::Budget::is_outgrown) for more data.
    Outgrown,
    /// The node is unreachable, so the others must store every entry.
    Unreachable,
}

/// Returns why a shard must refuse new work, if it could commit that only with the help of a nearly full node.
pub fn refusal(shard: u16, voters: impl Iterator<Item = u32> + Clone, space: impl Fn(u32) -> Space) -> Option<String> {
    let space = &space;
    let with = |wanted| voters.clone().filter(move |&node| space(node) == wanted);
    if let Some(node) = with(Space::Outgrown).min() {
        return Some(format!(
            "the disk of node {node} is nearly full. Let waiting jobs run, kill and delete jobs, or \
             enlarge the disk: see `moso doctor`"
        ));
    }
    let mut low: Vec<u32> = with(Space::Low).collect();
    low.sort_unstable();
    let disks = match &low[..] {
        [] => return None,
        [node] => format!("the disk of node {node} is"),
        nodes => format!("the disks of nodes {} are", nodes.iter().map(u32::to_string).collect::<Vec<_>>().join(", ")),
    };
    let (enough, needed) = (with(Space::Enough).count(), voters.clone().count() / 2 + 1);
    (enough < needed).then(|| {
        format!(
            "{disks} nearly full. Shard {shard} needs {needed} reachable replicas with free space, \
             but has {enough}. An operator must free space or restore missing nodes: see `moso status`"
        )
    })
}

/// How long a submission must wait at `now_ms`, if the history has been working without a break for `behind_ms`. The
/// pauses grow from nothing after two minutes to nine tenths of the time.
pub fn history_pause_ms(behind_ms: u64, now_ms: u64) -> u64 {
    const PERIOD_MS: u64 = 5_000;
    let open_ms = (PERIOD_MS * 120_000 / behind_ms.max(1)).max(PERIOD_MS / 10);
    if now_ms % PERIOD_MS < open_ms { 0 } else { PERIOD_MS - now_ms % PERIOD_MS }
}

#[cfg(test)]
mod tests {
    use super::Space::{Enough, Low, Unreachable};
    use super::*;

    fn of(disks: &[Space]) -> Option<String> {
        refusal(7, 1..=disks.len() as u32, |node| disks[node as usize - 1])
    }

    #[test]
    fn a_majority_of_the_voters_must_have_space() {
        assert_eq!(of(&[Enough, Enough, Low]), None);
        assert_eq!(of(&[Enough, Low, Enough, Unreachable, Enough]), None);
        assert!(of(&[Low, Low, Enough]).unwrap().starts_with("the disks of nodes 1, 2 are nearly full"));
        assert!(of(&[Enough, Enough, Low, Low]).unwrap().contains("needs 3 reachable replicas"));
    }

    #[test]
    fn the_smallest_disk_limits_the_backlog() {
        assert!(of(&[Enough, Space::Outgrown, Enough]).unwrap().starts_with("the disk of node 2 is nearly full"));
    }

    #[test]
    fn a_history_that_stays_behind_slows_submissions_but_never_stops_them() {
        let open_percent =
            |minutes: u64| (0..100).filter(|at| history_pause_ms(minutes * 60_000, at * 50) == 0).count();
        assert_eq!([0, 2, 4, 20, 1_000].map(open_percent), [100, 100, 50, 10, 10]);
    }

    #[test]
    fn the_space_of_an_unreachable_voter_does_not_count() {
        assert!(of(&[Enough, Unreachable, Low]).unwrap().starts_with("the disk of node 3 is nearly full"));
        assert_eq!(of(&[Enough, Unreachable, Unreachable]), None, "an outage is not a lack of space");
    }
}
