//! Sends snapshots of a shard's state from its leader to replicas that need truncated log entries.
//!
//! ```text
//! leader                                                    follower
//! Raft wants a snapshot for a replica    sender.rs
//! checkpoint (hard links)
//! OFFER  position, members, files                      ->   folder S-P.I.part; answers how much of each file it has
//! CHUNK  file, offset, up to 1 MiB, at a limited rate  ->   appended                                     receiver.rs
//! DONE   checksum of each file                         ->   verified, synced, renamed to S-P.I, opened,
//!                                                           read in full, loaded, given to the shard's reactor
//! the reactor stages it: Raft's own small message      ->   accepted: log restarts after I, reactor swaps states
//! ```
//!
//! After a lost connection, the sender repeats the offer and continues where the received files end. The snapshot takes
//! effect with the log record that restarts the log after it, in a single write (`open.rs` describes how a start
//! chooses the folder). After an earlier crash the old state remains in use, and the snapshot is removed.

pub mod outgoing;
pub mod receiver;
pub mod sender;

#[cfg(test)]
mod tests;

use moso_queue::Machine;
use moso_queue::meta::MetaMachine;
use moso_shard::{ConfState, Position};
use moso_store::state::StateStore;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Maximum bytes of a chunk. A few of them saturate a connection, and none delays Raft's messages on it for long.
pub const CHUNK_BYTES: usize = 1 << 20;
/// Maximum snapshots that a node sends, and that it receives, at a time.
pub const TRANSFERS_MAX: usize = 2;
/// Maximum files in a snapshot. RocksDB's are about 64 MiB each.
pub const FILES_MAX: usize = 100_000;

/// The state in a snapshot.
pub enum Loaded {
    /// The state of a data shard.
    Jobs(Box<Machine>),
    /// The state of the meta group.
    Objects(Box<MetaMachine>),
}

/// A complete snapshot of a leader's state, ready to replace the local state.
pub struct Prepared {
    pub store: Arc<StateStore>,
    pub machine: Loaded,
    /// Last applied entry.
    pub at: Position,
}

/// A leader's offer of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Identifies the snapshot: repeated offers have the same id.
    pub id: u128,
    /// The replica that it is for.
    pub to: u64,
    /// Applied index.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// Voters, learners, outgoing voters and next learners at that entry.
    pub members: [Vec<u64>; 4],
    /// Whether Raft leaves the joint state automatically.
    pub auto_leave: bool,
    /// Names and sizes in bytes.
    pub files: Vec<(String, u64)>,
}

impl Offer {
    pub fn conf_state(&self) -> ConfState {
        let [voters, learners, voters_outgoing, learners_next] = self.members.clone();
        let auto_leave = self.auto_leave;
        ConfState { voters, learners, voters_outgoing, learners_next, auto_leave, ..ConfState::default() }
    }

    pub fn members(conf: &ConfState) -> [Vec<u64>; 4] {
        [conf.voters.clone(), conf.learners.clone(), conf.voters_outgoing.clone(), conf.learners_next.clone()]
    }

    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Whether the files can be created safely: plain names that stay in the folder, no duplicates, and not too many.
    pub fn is_sound(&self) -> bool {
        let good = |name: &str| {
            (1..=64).contains(&name.len())
                && !name.starts_with('.')
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        };
        self.files.len() <= FILES_MAX
            && self.files.iter().all(|(name, _)| good(name))
            && self.files.windows(2).all(|pair| pair[0].0 < pair[1].0)
            && self.files.iter().try_fold(0_u64, |sum, (_, bytes)| sum.checked_add(*bytes)).is_some()
            && self.index > 0
            && self.term > 0
    }
}

/// Header of a chunk; its bytes follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkHead {
    pub id: u128,
    /// Index of the file in the offer.
    pub file: u32,
    pub at: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    pub id: u128,
    /// crc32c of each file.
    pub checksums: Vec<u32>,
}

#[cfg(test)]
mod offer_tests {
    use super::*;

    #[test]
    fn files_stay_in_their_folder() {
        let offer = |names: &[&str]| Offer {
            id: 1,
            to: 2,
            index: 3,
            term: 1,
            members: Default::default(),
            auto_leave: false,
            files: names.iter().map(|name| ((*name).to_owned(), 1)).collect(),
        };
        assert!(offer(&["000009.sst", "CURRENT", "MANIFEST-000005", "OPTIONS-000007"]).is_sound());
        for bad in ["../x", "a/b", "", ".", "..", ".hidden", "a\0b", "ä"] {
            assert!(!offer(&[bad]).is_sound(), "{bad:?}");
        }
        assert!(!offer(&["a", "a"]).is_sound(), "twice");
        let mut endless = offer(&["a", "b"]);
        endless.files[1].1 = u64::MAX;
        assert!(!endless.is_sound());
    }
}
