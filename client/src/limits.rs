//! Limits of the client, each with its unit and reason.

pub use moso_proto::result::{ERROR_TEXT_BYTES_MAX, ERRORS_MAX, OUTPUT_BYTES_MAX};
use std::time::Duration;

/// Maximum wait of a lease request, as on the nodes. A dead worker's request would otherwise stay open for longer.
pub const LEASE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Maximum number of results in one frame.
pub const FRAME_RESULTS_MAX: usize = 1_000;
/// A frame takes no further result once it has this many bytes of them. That leaves room for the largest heartbeat.
pub const FRAME_RESULTS_BYTES: usize = 1 << 20;

/// Maximum number of unacknowledged results of a session, and of their bytes, because it keeps them in memory. Further
/// results are refused as busy.
pub const UNACKED_MAX: usize = 100_000;
/// See [`UNACKED_MAX`].
pub const UNACKED_BYTES_MAX: usize = 512 << 20;

/// Maximum number of frames queued for the network, enough for 60,000 small results. Beyond this, senders wait.
pub const FRAMES_QUEUED_MAX: usize = 64;

/// Maximum number of frames set aside while [`Session::lease`](crate::Session::lease) or
/// [`Session::report`](crate::Session::report) waits for its reply. Nodes never send this many unasked.
pub const FRAMES_ASIDE_MAX: usize = 1_024;

/// Maximum number of nodes to which a client stays connected. Clusters are smaller.
pub const NODES_MAX: usize = 1_024;

/// Maximum number of heartbeats of a worker without a reply. Older ones cannot confirm a lease in time.
pub const HEARTBEATS_OPEN_MAX: usize = 64;

/// Maximum size of a submission on a shared stream, bytes. Larger ones use a call of their own, because they would
/// delay the others.
pub const SUBMISSION_SHARED_BYTES_MAX: usize = 16 * 1024;

/// Maximum number of submissions in one frame, and of their bytes: about what a node handles at once.
pub const SUBMISSIONS_FRAME_MAX: usize = 512;
/// See [`SUBMISSIONS_FRAME_MAX`].
pub const SUBMISSIONS_FRAME_BYTES: usize = 256 * 1024;

/// Maximum number of submissions queued for a frame. Beyond this, callers wait.
pub const SUBMISSIONS_QUEUED_MAX: usize = 1_024;
