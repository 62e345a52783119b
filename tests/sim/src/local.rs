//! The replicas of a node: opens those that it should have, and destroys those that are neither wanted nor needed.

use super::group::{Around, Group};
use super::placement::replace_later;
use super::state::{Folders, Records};
use super::violation::Check;
use moso_shard::lifecycle::Decision;
use moso_shard::{BOOTSTRAP, ConfState};
use std::collections::BTreeMap;

/// Time from retiring a replica to removing its last file, ms.
const DYING_MS: (u64, u64) = (0, 2_000);

/// A replica on a node's disk.
pub struct Local {
    pub peer: u64,
    pub folders: Folders,
    /// Part of the replica is corrupted on disk, which the node notices when it opens the replica.
    pub damaged: bool,
    /// The replica is being destroyed; its last files are removed at this time of the node's clock.
    dying_ms: Option<u64>,
    /// `None` while the process is down.
    pub group: Option<Group>,
}

impl Local {
    /// A member since the bootstrap, or without `initial_voters`, a replica that joins without state.
    pub fn new(peer: u64, initial_voters: Option<ConfState>) -> Local {
        let records = initial_voters.map(|members| Records { applied: BOOTSTRAP, members, ..Records::default() });
        Local { peer, folders: Folders::new(records.unwrap_or_default()), damaged: false, dying_ms: None, group: None }
    }

    /// Opens the replica, unless it is being destroyed, or is damaged and must be replaced.
    pub fn open(&mut self, around: &mut Around<'_>, shard: u16) -> Check {
        if let Some(dying_ms) = &mut self.dying_ms {
            // The monotonic clock has restarted.
            *dying_ms = around.mono_ms;
        } else if self.damaged {
            let key = (shard, self.peer);
            around.env.cover.count("replicas found damaged");
            around.watch.lost(key);
            around.disk.remove(key);
            replace_later(around.env, key);
        } else {
            let opened = Group::open(around, (shard, self.peer), &mut self.folders);
            let place = format_args!("node {} shard {shard} replica {:x}", around.here.0, self.peer);
            self.group = Some(opened.map_err(|violation| violation.at(place))?);
        }
        Ok(())
    }
}

/// Runs once a second.
pub fn manage(around: &mut Around<'_>, replicas: &mut BTreeMap<u16, Local>) -> Check {
    for shard in 1..=around.env.plan.shards {
        let peer = replicas.get(&shard).map(|local| local.peer);
        if let Some(dying_ms) = replicas.get(&shard).and_then(|local| local.dying_ms) {
            if around.mono_ms >= dying_ms {
                replicas.remove(&shard);
                peer.into_iter().for_each(|peer| around.disk.remove((shard, peer)));
            }
            continue;
        }
        match around.env.meta.decide(around.here.0, around.disk.number, shard, peer) {
            // Otherwise the replica was lost, and is about to be replaced.
            Decision::Open(peer) if around.disk.newest.get(&shard).is_none_or(|newest| peer > *newest) => {
                let first = around.env.meta.initial_voters(shard).clone();
                if first.contains(&peer) && !around.env.calm && !around.env.once_in(8) {
                    continue;
                }
                // A node that hears of an added shard only once it is usable joins it.
                let has_begun = around.watch.oracle(shard).committed() > BOOTSTRAP.index;
                let creates = first.contains(&peer) && !(has_begun && around.env.once_in(2));
                around.env.cover.count(if creates {
                    "added shards: replicas created"
                } else {
                    "members: replicas joined"
                });
                around.disk.newest.insert(shard, peer);
                let members =
                    creates.then(|| ConfState { voters: first.into_iter().collect(), ..ConfState::default() });
                let mut local = Local::new(peer, members);
                local.open(around, shard)?;
                replicas.insert(shard, local);
            }
            Decision::Destroy => {
                let Some(local) = replicas.get_mut(&shard) else { continue };
                if local.group.as_mut().is_some_and(Group::retire) {
                    around.env.cover.count("members: replicas destroyed");
                    around.env.note(format!("node {} destroys shard {shard} replica {:x}", around.here.0, local.peer));
                    around.watch.destroyed((shard, local.peer))?;
                    // Marked first, so that it is never opened again.
                    local.dying_ms = Some(around.mono_ms + around.env.within(DYING_MS));
                    local.group = None;
                }
            }
            Decision::Stay | Decision::Open(_) => {}
        }
    }
    Ok(())
}
