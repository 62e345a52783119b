//! Counts a shard's live jobs by queue, share and owner. The counts of its classes are enough for that.

use super::Filter;
use moso_queue::Machine;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The fields to group by.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct By {
    pub queue: bool,
    pub share: bool,
    pub owner: bool,
}

/// Queue, share and owner. Fields that are not grouped by are 0 or empty.
pub type Group = (u32, u32, Arc<str>);

/// A group's waiting, ready and running jobs, and the cores of the running ones.
pub type Counts = [u64; 4];

pub(super) fn count(machine: &Machine, filter: &Filter, by: By) -> Vec<(Group, Counts)> {
    let nobody: Arc<str> = "".into();
    let mut groups: BTreeMap<Group, Counts> = BTreeMap::new();
    for (_, class) in machine.classes().iter().filter(|(_, class)| filter.class(&class.key, 0)) {
        let live: u64 = class.counts.iter().map(|&jobs| u64::from(jobs)).sum();
        if live == 0 {
            continue;
        }
        let key = &class.key;
        let owner = if by.owner { &key.owner } else { &nobody };
        let group = (if by.queue { key.queue } else { 0 }, if by.share { key.share } else { 0 }, owner.clone());
        let (ready, running) = (class.ready(), class.leased());
        add(groups.entry(group).or_default(), [live - ready - running, ready, running, running * u64::from(key.cores)]);
    }
    groups.into_iter().collect()
}

pub fn add(sum: &mut Counts, more: Counts) {
    sum.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
}
