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
    /// Stop (SIGTERM) and restart the nodes one at a time
    RollingRestart,
    /// Destroy a shard's replica, so that it is rebuilt from a snapshot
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
    /// Keep the disk of one node slow after a stall, or those of all while a leader dies (strace): shards must get leaders
    SlowDisk,
    /// Make the disk syncs of one node fail with EIO (strace): it must exit
    SyncError,
    /// Fill the disk of one node (mounts a tmpfs; needs root)
    DiskFull,
    /// Move the wall clock of one node by an hour, and later back (libfaketime)
    ClockJump,
    /// Kill or disconnect all nodes in a zone, and measure how long the shards take to recover (needs --zones)
    LoseZone,
    /// Limit the links of one node to between 2 and 40 Mbit/s
    NarrowLink,
    /// Simulate a power loss: kill one node, and discard all or part of its unsynced writes (needs cc)
    PowerLoss,
    /// Simulate a power loss on all nodes at once
    PowerLossAll,
    /// Flip a bit in a table of one replica
    Corrupt,
    /// Start a node from an older copy of its data directory
    StaleDisk,
    /// Start a node with an empty data directory, then replace it while injecting a second fault
    EmptyDisk,
    /// Replace a healthy node while injecting a second fault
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
