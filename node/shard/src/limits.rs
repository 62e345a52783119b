//! Limits of a group's replication, each with its unit and reason.

/// Maximum bytes of a log entry's payload: the largest submission and its framing. Batches of commands are far smaller
/// ([`ENTRY_BYTES_TARGET`]); a larger entry would delay the heartbeats behind it.
pub const ENTRY_BYTES_MAX: usize = 5 << 20;

/// Maximum bytes of an encoded message between replicas, which is the receiver's buffer for one frame. Fits an entry of
/// the maximum size with its header, or an append of [`APPEND_BYTES_MAX`].
pub const MESSAGE_BYTES_MAX: usize = 10 << 20;

/// Maximum bytes of entries in one append. The default is lower: see `ReplicaConfig::append_bytes_max`.
pub const APPEND_BYTES_MAX: usize = ENTRY_BYTES_MAX + (ENTRY_BYTES_MAX >> 1);

/// Maximum entries in one append. A decoded entry takes about 140 bytes besides its payload, so small entries need a
/// limit on their number.
pub const APPEND_ENTRIES_MAX: usize = 1024;

/// Maximum bytes of a message's context: a read's id (8) or Raft's marker of a transfer campaign (16).
pub const CONTEXT_BYTES_MAX: usize = 32;

/// Maximum members in each of a group's four lists. A shard has at most five, plus as many that are joining; every node
/// is a member of the meta group.
pub const MEMBERS_MAX: usize = 1_000;

/// Maximum entries that a learner may lag behind when it gets its vote: about as many as a loaded shard has in flight.
/// With more, it would delay every commit that needs it.
pub const PROMOTE_LAG_MAX: u64 = 1_024;

/// Maximum term and index accepted from a peer. A term near `u64::MAX` would leave no next term for an election; at a
/// million entries a second this index is reached after 146 thousand years.
pub const COUNTER_MAX: u64 = 1 << 62;

/// Maximum read requests waiting for a quorum. One request serves all reads of a turn, so more mean that the quorum is
/// lost.
pub const READS_PENDING_MAX: usize = 64;

/// Maximum entries that a replica may lag behind when it is given the leadership. The shard accepts no proposals until
/// it has caught up; a busy shard always has hundreds in flight.
pub const TRANSFER_LAG_MAX: u64 = 1_024;

/// Election timeouts for which a replica waits for a write of another one that is alive. A write may queue behind
/// another, and by default a node gives up on its own disk after one and a half timeouts.
pub const WRITE_TIMEOUTS_MAX: u32 = 4;

/// Maximum unanswered probes that a quorum lease remembers. One is sent per heartbeat interval, and older ones could
/// not extend the lease.
pub const LEASE_PROBES_MAX: usize = 16;

/// Memory of a cached entry besides its payload, bytes, rounded up.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 160;

/// Granularity of lease checks, ms. A lease expires late by at most this.
pub const LEASE_BUCKET_MS: u64 = 250;
/// Maximum time between checks of a lease, ms, however long it lasts. Ended leases are removed at the check, so the
/// table holds the leases of five minutes, not those of a day.
pub const LEASE_LOOK_MS: u64 = 300_000;
/// Leases that may expire per second even in a small shard. Larger shards may lose 2 % per second.
pub const EXPIRIES_PER_SECOND_MIN: u64 = 100;
/// The circuit breaker counts silent workers within this window, ms.
pub const EXPIRY_WINDOW_MS: u64 = 10_000;
/// Minimum number of silent sessions that trips the circuit breaker. Fewer are taken for dead workers, not a network
/// failure, whatever their percentage.
pub const EXPIRY_SESSIONS_MIN: u64 = 10;
/// Maximum session reports waiting for the next comparison, once a second: as many as reconnect in a second after a
/// node failed. Above this, workers must repeat their reports.
pub const SETTLEMENTS_MAX: usize = 100_000;
/// Maximum leases in these reports: 16 MB.
pub const SETTLEMENTS_LEASES_MAX: usize = 1_000_000;
/// Maximum phases waiting to be proposed, once a second. Above this, a worker's next heartbeat reports them again.
pub const PHASES_MAX: usize = 100_000;
/// Maximum entries per shard that are proposed but not applied.
pub const PROPOSALS_MAX: usize = 1_024;
/// Once this many bytes of commands are batched, the entry is proposed without waiting: a disk write of some 100 µs.
pub const ENTRY_BYTES_TARGET: usize = 256 << 10;
/// Bytes of batched commands above which submissions are refused. Leases are refused above twice as many, and results
/// above three times as many.
pub const BATCH_BYTES_MAX: usize = 8 << 20;
/// Maximum batched entries that are not proposed. The same factors apply as for [`BATCH_BYTES_MAX`].
pub const BATCHES_MAX: usize = 64;
/// With this many appends not yet on disk, a leader batches commands instead of proposing them.
pub const UNPERSISTED_MAX: usize = 2;
/// Maximum time that commands are batched while the previous entry is uncommitted, ms. Otherwise distant replicas would
/// cost the commands a second round trip.
pub const GATHER_MS_MAX: u64 = 10;
/// A batch with this many bytes is not paced, because its entry costs little beside its commands.
pub const PACED_BYTES_MAX: usize = 64 << 10;
/// The lease of a job that has been ready for this long is not paced, ms. Its workers are busy, and must not wait.
pub const PACED_READY_MS_MAX: u64 = 5;
/// A leader that has had nothing to write for this long frees the stored bodies that it holds in memory, ms.
pub const HELD_BODIES_IDLE_MS: u64 = 1_000;
/// The state is written once this many live records have changed, because the owner encodes them within a turn.
pub const WRITE_RECORDS_TARGET: usize = 8_192;
/// The state is also written once this many records wait for the archive. Small writes reuse their memory, and occupy a
/// core only briefly.
pub const WRITE_ENDED_MIN: usize = 512;
/// Each live record in such a write raises that threshold by this many records, because a job that ends before it is
/// written never has its body written.
pub const WRITE_ENDED_PER_LIVE: usize = 32;
/// Minimum jobs checked for timeouts in one step. A pass over all jobs takes a minute.
pub const SWEEP_JOBS_MIN: usize = 1_000;
/// Steps of a pass for timeouts, one per second.
pub const SWEEP_PARTS: usize = 60;

/// A clock that stays behind a shard's time for this long is believed, ms: time services correct one sooner.
pub const CLOCK_BEHIND_MS: u64 = 3_600_000;
/// A clock that says less was never set, Unix ms: the year 2020.
pub const CLOCK_MIN_MS: u64 = 1_577_836_800_000;

/// Interval at which the progress of an attempt is logged, ms. So much of its CPU time may be missing if its worker and
/// then its shard's leader fail. Shorter attempts cost nothing.
pub const PROGRESS_EVERY_MS: u64 = 3_600_000;
/// Maximum number of attempts whose progress is in one command: 140 KiB with the longest addresses of logs.
pub const PROGRESS_JOBS_MAX: usize = 256;

const _: () = {
    assert!(ENTRY_BYTES_MAX >= moso_queue::base::limits::ENTRY_BYTES_MAX);
    assert!(MESSAGE_BYTES_MAX > APPEND_BYTES_MAX);
};
