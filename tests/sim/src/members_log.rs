//! The history of a group's members, by entry, as reported by the first replica that applied each change. All others
//! must agree with it, even after a crash.

use super::violation::Check;
use crate::ensure_that;
use moso_shard::{BOOTSTRAP, ConfState};
use std::collections::{BTreeMap, BTreeSet};

/// A group's configuration, independent of the order of its lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    pub voters: BTreeSet<u64>,
    /// Voters of the old configuration, in a joint state.
    pub outgoing: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// Voters that become learners once the joint state is left.
    pub learners_next: BTreeSet<u64>,
}

impl From<&ConfState> for Configuration {
    fn from(state: &ConfState) -> Configuration {
        let set = |ids: &[u64]| ids.iter().copied().collect();
        Configuration {
            voters: set(&state.voters),
            outgoing: set(&state.voters_outgoing),
            learners: set(&state.learners),
            learners_next: set(&state.learners_next),
        }
    }
}

impl Configuration {
    /// Whether the replica is a member in any role.
    pub fn names(&self, peer: u64) -> bool {
        [&self.voters, &self.outgoing, &self.learners, &self.learners_next].iter().any(|ids| ids.contains(&peer))
    }
}

pub struct MembersLog {
    /// Entries that changed the members, with the members after each, once a replica has reported them.
    changes: BTreeMap<u64, Option<Configuration>>,
}

impl MembersLog {
    pub fn new(initial_voters: &BTreeSet<u64>) -> MembersLog {
        let initial = Configuration { voters: initial_voters.clone(), ..Configuration::default() };
        MembersLog { changes: [(BOOTSTRAP.index, Some(initial))].into() }
    }

    /// Records that a change was committed.
    pub fn changed(&mut self, index: u64) {
        self.changes.insert(index, None);
    }

    /// Checks the members of a replica whose applied index is `index`. One that joins has none.
    pub fn agree(&mut self, index: u64, members: &ConfState) -> Check {
        let (members, mut joining) = (Configuration::from(members), Some(Configuration::default()));
        let known = self.changes.range_mut(..=index).next_back().map_or(&mut joining, |(_, known)| known);
        let known = known.get_or_insert_with(|| members.clone());
        ensure_that!(
            "replicas agree on the members",
            *known == members,
            "they are {known:x?}, a replica at {index} says {members:x?}"
        );
        Ok(())
    }

    pub fn newest(&self) -> Configuration {
        self.changes.values().rev().flatten().next().cloned().unwrap_or_default()
    }

    /// Index of the entry since which the voters are as they are now. Learners that joined later for the next target do
    /// not change the majority.
    pub fn voters_since(&self) -> u64 {
        let newest = self.newest();
        let known = self.changes.iter().rev().filter_map(|(index, members)| Some((*index, members.as_ref()?)));
        let same =
            known.take_while(|(_, members)| (&members.voters, &members.outgoing) == (&newest.voters, &newest.outgoing));
        same.last().map_or(0, |(index, _)| index)
    }

    /// The entry is the newest change, and no replica has reported its members yet.
    pub fn is_unreported(&self, change: u64) -> bool {
        self.changes.last_key_value().is_some_and(|(index, members)| *index == change && members.is_none())
    }

    /// Index of the last change at or before this index.
    pub fn change_before(&self, index: u64) -> u64 {
        self.changes.range(..=index).next_back().map_or(0, |(index, _)| *index)
    }
}
