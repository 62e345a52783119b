//! Limits of the meta group. Every node holds all objects in memory, and each change is a log entry.

/// Live objects of all kinds. PanDA has about 1,500 users and a few hundred queues. With this many, creating a view
/// still takes only a fraction of a second.
pub const OBJECTS_MAX: usize = 100_000;
/// JSON of an object, bytes, so that a change stays far below the size of a log entry.
pub const JSON_BYTES_MAX: usize = 64 * 1024;
/// JSON of the shard table, bytes. Enough for the most shards with five replicas each that have all moved.
pub const TABLE_BYTES_MAX: usize = 512 * 1024;
/// JSON of all live objects, bytes, because the limits above alone would allow too much memory.
pub const JSON_BYTES_TOTAL_MAX: usize = 256 * 1024 * 1024;
/// Author of a change, bytes. Enough for a certificate's subject.
pub const AUTHOR_BYTES_MAX: usize = 256;
/// Name of an object, bytes.
pub const NAME_BYTES_MAX: usize = 128;
/// Name of the cluster, bytes.
pub const CLUSTER_BYTES_MAX: usize = 128;
/// Changes kept for each object. They show who changed what in the last weeks.
pub const HISTORY_CHANGES_MAX: usize = 100;
/// Changes kept for all objects, bytes: [`CHANGE_BYTES`] and the strings of each. The oldest are dropped first.
pub const HISTORY_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The latest changes, for which it is known which object they changed. A view that is not further behind reads only
/// these objects.
pub const RECENT_CHANGES_MAX: usize = 1024;
/// Memory of a change besides its strings, bytes.
pub const CHANGE_BYTES: usize = 256;
/// Rows of the time-out table, which is searched row by row.
pub const TIMEOUT_ROWS_MAX: usize = 256;
/// Longest time-out, s: ten years. Sums in ms cannot overflow.
pub const TIMEOUT_LIMIT_S_MAX: u64 = 10 * 365 * 24 * 3600;
/// Retry rules, with each of which a failure is compared.
pub const RULES_MAX: usize = 100;
/// Codes of a retry rule. The errors of PanDA's pilots are about 100.
pub const RULE_CODES_MAX: usize = 200;
/// Shortest lease, ms. It leaves time for two heartbeats and an election.
pub const LEASE_TTL_MS_MIN: u32 = 15_000;
/// Longest lease, ms: a day.
pub const LEASE_TTL_MS_MAX: u32 = 86_400_000;
/// Shortest heartbeat interval, ms.
pub const HEARTBEAT_MS_MIN: u32 = 1_000;
/// Tags of a queue.
pub const TAGS_MAX: usize = 64;
/// One tag, bytes.
pub const TAG_BYTES_MAX: usize = 64;
/// Reason for a queue's state, bytes. It is shown on one line.
pub const REASON_BYTES_MAX: usize = 1024;
/// Target of a share. Sums of targets stay exact enough.
pub const SHARE_TARGET_MAX: f64 = 1e9;
/// Address or zone of a node, bytes. Enough for a DNS name and a port.
pub const ADDRESS_BYTES_MAX: usize = 300;
/// Replicas of a shard. More would only slow down commits.
pub const REPLICAS_MAX: usize = 7;
/// Nodes with which a cluster can be created.
pub const NODES_MAX: usize = 1_000;
/// Length of each text in the audit log, bytes.
pub const AUDIT_TEXT_BYTES_MAX: usize = 512;
/// Entries for the audit log in one command.
pub const AUDIT_EVENTS_MAX: usize = 256;
pub const DAY_MS: u64 = 24 * 3600 * 1000;
/// Message of a refusal, bytes. It may quote the caller's input.
pub const MESSAGE_BYTES_MAX: usize = 512;
