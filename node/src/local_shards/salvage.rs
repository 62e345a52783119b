//! Starts a node without its damaged replicas, so that it can serve the others.
//!
//! This works only if the damage is limited to the state of data shards. All replicas share the log, and the node
//! cannot run without the meta group, so damage to either prevents the start.

use crate::local_shards::group::Group;
use crate::local_shards::group::jobs::JobShard;
use crate::local_shards::open::Opener;
use moso_base::error::{Error, Result};
use moso_shard::ConfState;
use moso_store::damaged::whole_node;
use moso_store::folders::replica_dir;
use moso_store::folders::{discard_state, snapshot_dir};
use moso_store::{DamagedReplicas, StateStore};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;

/// The subject of the `Damaged` error if log and state contradict each other.
const REPLICA: &str = "replica";

pub struct Salvage<'a> {
    opener: Opener<'a>,
    damaged: Mutex<DamagedReplicas>,
}

impl<'a> Salvage<'a> {
    /// # Errors
    /// `Folder` if the list of damaged replicas is damaged; `NewerFormat`.
    pub fn new(opener: Opener<'a>) -> Result<Self> {
        Ok(Salvage { damaged: Mutex::new(DamagedReplicas::load(opener.data)?), opener })
    }

    /// Opens a replica. `initial_members`: members of the shard if it is being created. `None`: the replica's state is
    /// damaged, or was at an earlier start. It has been moved aside.
    ///
    /// # Errors
    /// `Folder` if the log lost what the replica promised, and all other errors that prevent the node's start.
    pub fn open(
        &self,
        shard: u16,
        peer: u64,
        initial_members: Option<&ConfState>,
    ) -> Result<Option<(Arc<StateStore>, Group<JobShard>)>> {
        if self.damaged.lock().contains(shard, peer) {
            let stand_in = self.stand_in(shard, peer);
            discard_state(&stand_in).map_err(|error| Error::io(format!("removing {}", stand_in.display()), error))?;
            if self.has_restored_snapshot(shard, peer)? {
                match self.opener.group(shard, peer, None) {
                    Err(Error::Damaged { .. }) => {}
                    opened => return opened.map(Some),
                }
            }
            self.damaged.lock().move_aside(shard, peer)?;
            tracing::error!(shard, "the local replica was set aside as damaged: it must be replaced by a new one");
            return Ok(None);
        }
        match self.opener.group(shard, peer, initial_members) {
            Ok(opened) => Ok(Some(opened)),
            Err(error @ Error::Damaged { what: REPLICA, .. }) => Err(whole_node(self.opener.data, &error)),
            Err(error @ Error::Damaged { .. }) => {
                tracing::error!(
                    shard, %error, folder = %replica_dir(self.opener.data, shard, peer).display(),
                    "the replica's state is damaged: starting without it; it must be replaced with a new one"
                );
                self.damaged.lock().set_aside(shard, peer, &error)?;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Whether a witness has received a new state. Its log then restarts at the index in that directory's name.
    fn has_restored_snapshot(&self, shard: u16, peer: u64) -> Result<bool> {
        let dirs = moso_store::replicas_on_disk(self.opener.data)?.remove(&(shard, peer)).unwrap_or_default();
        let mut indexes = dirs.iter().filter_map(|dir| dir.extension()?.to_str()?.parse::<u64>().ok());
        Ok(indexes.any(|index| index <= self.opener.log.load(shard).truncated.0))
    }

    /// Lets a replica whose state was moved aside go on voting until it is rebuilt, if its log allows that.
    pub fn witness(&self, shard: u16, peer: u64) -> Option<(Arc<StateStore>, Group<JobShard>)> {
        let opened = self.opener.witness(shard, peer, &self.stand_in(shard, peer));
        opened.inspect_err(|error| tracing::warn!(shard, %error, "the damaged replica cannot vote")).ok()
    }

    /// The directory of a witness. No real snapshot has the index 0.
    fn stand_in(&self, shard: u16, peer: u64) -> PathBuf {
        snapshot_dir(self.opener.data, shard, peer, 0)
    }
}

#[cfg(test)]
mod tests;
