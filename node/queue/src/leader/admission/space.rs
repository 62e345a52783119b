//! Keeps new work away from shards whose replicas lack the disk space for it.
//!
//! The leader's own disk says little, because nearly full nodes hand their leadership to those that have space.

/// What a leader knows about the disk of a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    Enough,
    Low,
    /// The node is unreachable, so the others must store every entry.
    Unreachable,
}

/// Returns why a shard must refuse new work, if it could commit that only with the help of a nearly full node.
pub fn refusal(shard: u16, voters: impl Iterator<Item = u32> + Clone, space: impl Fn(u32) -> Space) -> Option<String> {
    let space = &space;
    let with = |wanted| voters.clone().filter(move |&node| space(node) == wanted);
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
    fn the_space_of_an_unreachable_voter_does_not_count() {
        assert!(of(&[Enough, Unreachable, Low]).unwrap().starts_with("the disk of node 3 is nearly full"));
        assert_eq!(of(&[Enough, Unreachable, Unreachable]), None, "an outage is not a lack of space");
    }
}
