//! The values of `chaos --kinds`.

use crate::args::name_of;
use clap::ValueEnum;
use std::fmt;

/// A kind of fault. To add one: a variant here, its needs in `chaos/tools.rs`, and its function in `chaos/faults`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum)]
pub enum FaultKind {
    /// Kill one node (SIGKILL)
    KillOne,
    /// Kill the node that leads most shards
    KillLeader,
    /// Kill a majority of the nodes at once
    KillMajority,
    /// Kill all nodes at once
    KillAll,
    /// Stop one node after the other (SIGTERM), each restarted once it has exited
    RollingRestart,
    /// Destroy a shard's replica; a new one is built by snapshot, learner and joint consensus
    ReplaceReplica,
    /// Drain a node, and later end the drain
    Drain,
    /// Halt one node (SIGSTOP) for 1 to 60 s
    Stop,
    /// Cut one node off from all others, in both directions
    Partition,
    /// Drop everything that one node sends or receives
    PartitionOneWay,
    /// Cut the link between two nodes
    PartitionLink,
    /// Delay messages to and from one node by 5 to 200 ms
    SlowLink,
    /// Reset connections between nodes again and again
    ResetLinks,
    /// Delay the disk syncs of one node by 50 ms to 1 s (strace)
    SlowSync,
    /// Make the disk syncs of one node fail with EIO (strace): it must exit
    SyncError,
    /// Fill the disk of one node (a mounted tmpfs; root)
    DiskFull,
    /// Move the wall clock of one node by an hour, and later back (libfaketime)
    ClockJump,
    /// Kill all nodes of a zone, or cut them off, and time until all shards serve again (--zones)
    LoseZone,
    /// Limit the links of one node to between 2 and 40 Mbit/s
    NarrowLink,
    /// Kill one node, and discard or tear what it has not synced (cc)
    PowerLoss,
    /// The same for all nodes at once
    PowerLossAll,
    /// Flip a bit in a table of one replica
    Corrupt,
    /// Start a node from an older copy of its data directory
    StaleDisk,
    /// Start a node with an empty data directory, and replace it, with a second fault meanwhile
    EmptyDisk,
    /// Replace a healthy node, with a second fault meanwhile
    RemoveNode,
}

impl FaultKind {
    pub fn all() -> &'static [FaultKind] {
        Self::value_variants()
    }

    /// Whether a run has this kind only if it is named, or with `--repairs`.
    pub fn is_optional(self) -> bool {
        self > FaultKind::LoseZone
    }

    pub fn name(self) -> String {
        name_of(&self)
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.name())
    }
}
