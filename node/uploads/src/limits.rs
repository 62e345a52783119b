//! Limits, each with its unit and reason.

use std::time::Duration;

/// Maximum size of a file (PanDA: 768 MB of sources to build).
pub const FILE_BYTES_MAX: u64 = 768 << 20;
/// Maximum number of concurrent uploads. Each may take hundreds of MiB on disk.
pub const UPLOADS_MAX: usize = 8;
/// Maximum additional uploads at a node that come from running jobs.
pub const JOB_UPLOADS_MAX: usize = 4;
/// Maximum number of uploads that wait for their turn. Each holds a connection with full buffers.
pub const WAITING_MAX: usize = 256;
/// Maximum time that an upload waits for its turn. A build job gives up after 300 s, and `prun` after 600 s.
pub const WAIT_TIME: Duration = Duration::from_secs(120);
/// Minimum speed of an upload. A slower one is aborted, because it occupies one of few slots. See [`UPLOAD_GRACE`].
pub const UPLOAD_BYTES_PER_S: u64 = 32 << 10;
/// How far an upload may fall behind [`UPLOAD_BYTES_PER_S`].
pub const UPLOAD_GRACE: Duration = Duration::from_secs(15);
