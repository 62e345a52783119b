//! Limits, each with its unit and reason.

use std::time::Duration;

/// Maximum size of a request's body, also once inflated. A pilot's job report can reach several MiB. Uploads have their
/// own limits.
pub const BODY_BYTES_MAX: usize = 16 << 20;
/// Bodies above this size count as large, see [`LARGE_BODIES_MAX`].
pub const SMALL_BODY_BYTES: usize = 64 << 10;
/// Maximum number of large bodies that are read at once. Each can hold 32 MiB, as it came and inflated.
pub const LARGE_BODIES_MAX: usize = 16;
/// Maximum time for a request's head to arrive. For the first request, it counts from when the connection opens.
pub const HEAD_TIME: Duration = Duration::from_secs(30);
/// Maximum size of a request's head.
pub const HEAD_BYTES_MAX: usize = 64 << 10;
/// Maximum number of header fields in a request.
pub const HEADERS_MAX: usize = 100;
/// Maximum time to handle a call. Pilots wait 120 s.
pub const CALL_TIME: Duration = Duration::from_secs(90);
/// How long a submission waits for Rucio before it is accepted without it.
pub const RUCIO_TIME: Duration = Duration::from_secs(30);
/// Maximum number of connections. Each is a socket, and a few KiB while idle.
pub const CONNECTIONS_MAX: usize = 50_000;
/// Maximum number of jobs for one request of a pilot.
pub const ACQUIRE_JOBS_MAX: i64 = 200;
/// Maximum number of updates or ids in one call.
pub const BULK_MAX: usize = 2_000;
/// Maximum number of a task's jobs that one reply describes. The reply is built in memory, with over a hundred fields a job.
pub const DESCRIBED_JOBS_MAX: usize = 10_000;
/// Maximum number of replies about more than [`BULK_MAX`] jobs that a node builds at once. Each takes up to 150 MiB.
pub const LONG_LISTS_MAX: usize = 2;
/// How long a pilot's update waits for the leader of the job's shard, so that the pilot's own timeout of 120 s is not
/// reached.
pub const LEADER_TIME: Duration = Duration::from_secs(45);
/// Maximum age of the counts of jobs from which Harvester's workers are derived.
pub const COUNTS_AGE_MAX: Duration = Duration::from_secs(10);
/// Maximum size of a debug command's stored output. The end is kept.
pub const DEBUG_BYTES_MAX: usize = 32 << 10;
/// Maximum length of a debug command.
pub const COMMAND_BYTES_MAX: usize = 250;
/// Maximum size of a task's parameters in the body of its jobs and in an object of the meta group. Longer ones are
/// stored like uploads.
pub const TASK_BYTES_MAX: usize = 48 << 10;
/// Maximum size of a user's secrets, which are one object (PanDA: below 1 MB).
pub const SECRETS_BYTES_MAX: usize = 60 << 10;
/// Maximum size of an upload with sources to build (PanDA: 768 MB).
pub const SOURCES_BYTES_MAX: u64 = moso_uploads::limits::FILE_BYTES_MAX;
/// Maximum size of any other upload (PanDA: 10 MB).
pub const SANDBOX_BYTES_MAX: u64 = 10 << 20;
/// Maximum size of an uploaded log (PanDA: 100 MB).
pub const LOG_BYTES_MAX: u64 = 100 << 20;
/// How long a debug command is kept after its job has ended, ms.
pub const DEBUG_LIFE_MS: u64 = 7 * 86_400_000;
/// How long a client's task is kept after its last change, ms. `pbook` shows tasks of 14 days.
pub const TASK_LIFE_MS: u64 = 14 * 86_400_000;
/// Maximum time for an upload or download.
pub const UPLOAD_TIME: Duration = Duration::from_secs(600);
