//! Limits of the node's sockets, queues and stores, each with its unit and reason.

use std::time::Duration;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// Maximum bytes of one frame between nodes: room for the largest public call (20 MiB) when it is forwarded, and a
/// header.
pub const PEER_FRAME_BYTES_MAX: usize = 24 * MIB;
/// Maximum bytes of a frame before both sides have identified themselves: a handshake, or the reason for a refusal.
pub const PEER_HANDSHAKE_BYTES_MAX: usize = 4 * KIB;
pub const CLUSTER_NAME_BYTES_MAX: usize = 64;
/// Maximum bytes queued for one peer: what 1 Gbit/s carries in half a second. A longer queue would only add delay.
pub const PEER_QUEUE_BYTES_MAX: usize = 64 * MIB;
/// Maximum messages queued for one peer: what all shards of a large node send in a second.
pub const PEER_QUEUE_MESSAGES_MAX: usize = 16_384;
/// Bytes gathered for one write to a socket. Larger writes gain nothing.
pub const PEER_WRITE_BYTES_TARGET: usize = MIB;
/// Maximum Raft messages in one frame. Bounds the number of small allocations at the receiver.
pub const PEER_BATCH_MESSAGES_MAX: usize = 4_096;
/// Buffer for reading from a peer. The rest of a larger frame is read directly into its own memory.
pub const PEER_READ_BYTES: usize = 32 * KIB;
/// First buffer size for a larger frame: a log entry of full size fits.
pub const PEER_GROW_BYTES: usize = 256 * KIB;
/// Maximum calls in progress for one peer, and to one peer. Beyond this the caller must retry later.
pub const PEER_CALLS_MAX: usize = 1_024;
/// Maximum connections that have not identified themselves yet. Real peers do so at once.
pub const PEER_UNIDENTIFIED_MAX: usize = 64;
/// Maximum distinct refusals remembered, so that each is logged only once.
pub const PEER_REFUSALS_LOGGED_MAX: usize = 64;

pub const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for both sides to identify themselves.
pub const PEER_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between pings, which reveal a dead connection. A ping waits as long again for other frames to leave with.
/// An answered call counts as one.
pub const PEER_PING_INTERVAL: Duration = Duration::from_secs(1);
/// A connection that receives nothing for this long, at least two pings, is considered dead.
pub const PEER_SILENCE_MAX: Duration = Duration::from_secs(5);
/// A node counts as up for this long after its last message, even while the connection to it is being restored.
pub const PEER_HEARD_WITHIN: Duration = Duration::from_secs(3);
/// First pause before reconnecting. Doubles with each failure.
pub const PEER_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Maximum pause before reconnecting, so that a node that comes back is found within a second.
pub const PEER_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Highest node number. Two bytes are plenty, and keep replica ids readable.
pub const NODE_MAX: u32 = 65_535;
/// Maximum nodes in a cluster. Each is connected to every other one.
pub const MEMBERS_MAX: usize = 1_000;

/// Maximum bytes of an entry's context. Only configuration changes have one.
pub const ENTRY_CONTEXT_BYTES_MAX: usize = 4 * KIB;
/// Maximum bytes of one write to the log. Its length field has 32 bits, and the write is assembled in memory.
pub const LOG_WRITE_BYTES_MAX: usize = 512 * MIB;
/// Maximum replicas in one list of a Raft configuration. In the meta group every node is a voter or a learner.
pub const CONF_MEMBERS_MAX: usize = MEMBERS_MAX;
/// Maximum bodies read at once: more than the jobs in one lease.
pub const BODIES_READ_MAX: usize = 4_096;
/// Maximum rows of the status log or the archive read at once. Callers read page by page.
pub const ROWS_READ_MAX: usize = 10_000;

const _: () = {
    assert!(PEER_QUEUE_BYTES_MAX >= PEER_FRAME_BYTES_MAX);
    assert!(PEER_HANDSHAKE_BYTES_MAX >= 8 * CLUSTER_NAME_BYTES_MAX);
};

/// Maximum bytes of results in one command. A worker's frame may hold more, and is then split.
pub const RESULTS_BYTES_MAX: usize = MIB;

/// Bytes of recent log entries kept in memory for followers that lag slightly, for each reactor, divided among its active
/// shards. Keeping more would only make new entries use fresh memory.
pub const ENTRY_CACHE_BYTES: usize = 32 * MIB;
/// Minimum part of the entry cache for one shard.
pub const CACHE_SHARE_MIN: usize = 512 * KIB;
/// Maximum part of the entry cache for one shard: a few entries of full size.
pub const CACHE_SHARE_MAX: usize = 4 * MIB;
/// Bytes of applied log that may wait to be written to the stores, for each reactor, divided among its active shards. Jobs
/// that end in the meantime are never written. With six shards on a reactor, they write as often as they flush.
pub const UNWRITTEN_BYTES: usize = 144 * MIB;
/// Bytes of written log that stay in memory because their jobs are about to be leased, for each reactor, divided among the
/// active shards that it leads. That is a backlog of about 35,000 jobs of 1 KiB.
pub const HELD_BODY_BYTES: usize = 48 * MIB;
/// Memory of a node that no setting bounds, bytes: the program, its threads, log segments in memory, requests in
/// inboxes, and what RocksDB uses besides its caches.
pub const BASE_BYTES: usize = 256 * MIB;
/// Memory of a connection with its buffers, bytes. Measured with 10,000 submitting clients.
pub const CONNECTION_BYTES: usize = 128 * KIB;
/// Memory of an idle stream of a session or of submissions, bytes. Measured with 5,000.
pub const STREAM_BYTES: usize = 32 * KIB;
/// Memory of a call besides its message, bytes. Measured with as many calls as the connections allow.
pub const CALL_BYTES: usize = 10 * KIB;
/// Memory of a query and its reply, bytes: a job with its status log.
pub const QUESTION_BYTES: usize = 16 * KIB;
/// Memory of a listing, bytes: a page of 4 MiB, both as read and as sent.
pub const LIST_BYTES: usize = 12 * MIB;
/// Memory for listings on an overloaded node, in addition to `api_memory_mib`: enough for ten and their requests.
pub const LIST_RESERVE_BYTES: usize = 128 * MIB;
/// Maximum submissions in progress at a node: as many as an inbox holds. More would only wait.
pub const SUBMISSIONS_MAX: usize = 8_192;
/// Maximum streams on one gRPC connection. Clients open another connection for more.
pub const STREAMS_MAX: u32 = 1_024;
/// Maximum bytes of a gRPC call's headers, uncompressed. The largest token must fit beside the other headers.
pub const CALL_HEAD_BYTES: u32 = (moso_credentials::token::TOKEN_BYTES_MAX + 4 * KIB) as u32;
/// Maximum bytes of an incoming HTTP/2 frame. Each frame costs a system call, but its buffer must fit well within
/// [`CONNECTION_BYTES`].
pub const HTTP2_FRAME_BYTES_MAX: u32 = 64 * KIB as u32;
/// Flow-control window of a stream, bytes: 5 MiB/s at a round trip of 100 ms.
pub const STREAM_WINDOW_BYTES: u32 = 512 * KIB as u32;
/// Flow-control window of a connection, bytes, for all its streams together.
pub const CONNECTION_WINDOW_BYTES: u32 = MIB as u32;
/// Maximum streams that a client may reset before they are served. More end the connection.
pub const STREAMS_RESET_MAX: usize = 64;
/// Maximum streams that the node may reset because of a client's errors. More end the connection.
pub const STREAM_ERRORS_MAX: usize = 256;
/// Maximum bytes that a connection reads before the others have their turn.
pub const TURN_BYTES: usize = 32 * KIB;
/// Maximum bytes of an HTTP request's headers.
pub const PAGE_HEAD_BYTES: usize = 16 * KIB;
pub const PAGE_HEADERS_MAX: usize = 64;

/// Timeout for a new connection to begin its first call.
pub const CALL_BEGIN_MAX: Duration = Duration::from_secs(10);
/// A connection without calls is closed after this time. Its client reconnects when needed.
pub const CONNECTION_IDLE_MAX: Duration = Duration::from_secs(300);
/// How often a connection with calls is checked. No deadline that is set between two checks can pass before the second.
pub const CONNECTION_CHECK: Duration = SLOW_MAX;
/// Timeout for a client to send a message or to take a part of a reply, plus one second for each [`SLOW_BYTES_PER_S`].
pub const SLOW_MAX: Duration = Duration::from_secs(20);
/// Slower clients are disconnected, bytes/s.
pub const SLOW_BYTES_PER_S: usize = 64 * KIB;
/// Interval between keepalive probes, and the time to answer one.
pub const PROBE: Duration = Duration::from_secs(20);
/// An HTTP connection is closed if it is idle for this long, or if its next request has not fully arrived by then.
pub const PAGE_CONNECTION_IDLE_MAX: Duration = Duration::from_secs(30);
/// Maximum queues with metrics of their own; the oldest queues get them. Each is a time series that Prometheus keeps
/// for months.
pub const QUEUE_LABELS_MAX: u32 = 1_000;
/// A page is reused for all requests within this time.
pub const PAGE_FRESH: Duration = Duration::from_millis(100);
/// Pause after `accept` failed, most likely because the process is out of file descriptors.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const _: () = assert!(CONNECTION_WINDOW_BYTES >= STREAM_WINDOW_BYTES);

/// Maximum verified tokens remembered, about 200 B each: one for each user and pilot.
pub const TOKENS_CACHED_MAX: usize = 50_000;
/// Maximum token issuers that a cluster may trust.
pub const TOKEN_ISSUERS_MAX: usize = 32;
