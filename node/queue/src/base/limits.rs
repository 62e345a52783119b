//! Limits of a shard, each with its unit and reason.

pub use moso_proto::result::{DETAILS_BYTES_MAX, ERRORS_MAX, OUTPUT_BYTES_MAX};

/// Maximum number of jobs listed in a submission. With bodies of 1 KiB, the log takes a tenth of a second to write this
/// many.
pub const SUBMISSION_JOBS_MAX: usize = 10_000;
/// Maximum number of jobs in an array. They share one record until they are leased.
pub const ARRAY_JOBS_MAX: u32 = 10_000_000;
/// Maximum bytes of all bodies in a submission. It is one Raft entry, which must not delay others for long.
pub const SUBMISSION_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum bytes of a body, whatever the setting says. Every replica stores it in its log and state.
pub const BODY_BYTES_HARD_MAX: usize = 1024 * 1024;
/// Maximum bytes of a name: of a queue, owner, group, share, label, task, worker, tag or body type.
pub const NAME_BYTES_MAX: usize = 256;
/// Maximum number of tags that a job may need.
pub const TAGS_MAX: usize = 32;
/// Maximum number of jobs on which one job may depend. [`SUBMISSION_EDGES_MAX`] limits the sum over a submission.
pub const PARENTS_MAX: usize = 10_000;
/// Maximum number of dependencies in a submission. They stay in memory while the task is live.
pub const SUBMISSION_EDGES_MAX: usize = 100_000;
/// Maximum bytes of an error's text or of a reason.
pub const TEXT_BYTES_MAX: usize = moso_proto::result::ERROR_TEXT_BYTES_MAX;
/// Maximum bytes of the address of a log. Harvester's have about 150.
pub const LOG_URL_BYTES_MAX: usize = 512;
/// Maximum number of results in one command.
pub const RESULTS_MAX: usize = 4_096;
/// Maximum number of jobs in one lease.
pub const LEASE_JOBS_MAX: usize = 1_000;
/// Maximum number of jobs in one of the leader's own commands (expiry, wake-ups, time-outs, actions).
pub const COMMAND_JOBS_MAX: usize = 4_096;
/// Maximum number of commands in one entry.
pub const ENTRY_COMMANDS_MAX: usize = 4_096;
/// Maximum bytes of an entry: the largest submission, with some room for the rest.
pub const ENTRY_BYTES_MAX: usize = SUBMISSION_BYTES_MAX + 512 * 1024;
/// Maximum number of classes in a shard. A lease request checks every class of its queue.
pub const CLASSES_MAX: usize = 65_536;
/// How long submissions are remembered to recognise repeats, ms: far longer than clients retry.
pub const DEDUP_WINDOW_MS: u64 = 3_600_000;
/// A shard that remembers more submissions than this forgets them sooner. Each takes about 40 B.
pub const DEDUP_KEPT: usize = 1 << 20;
/// But never sooner than this, ms: a client's retry budget, and as much again for a slow clock.
pub const DEDUP_WINDOW_MIN_MS: u64 = 120_000;
/// A shard that remembers this many refuses further submissions. That takes 70,000 a second.
pub const DEDUP_MAX: usize = 8 << 20;
/// Number of points in a page of keys or claims. Reading or importing one takes a few milliseconds.
pub const HOME_PAGE_POINTS: usize = 4_096;
/// Maximum time by which a client's clock may be ahead, ms.
pub const CLOCK_AHEAD_MAX_MS: u64 = 3_600_000;
/// A larger step of a shard's time is a jump, ms. A shard that has a leader gets an entry every minute.
pub const JUMP_MS: u64 = 300_000;
/// Maximum number of leaps that a shard remembers. Older ones count as time that has passed.
pub const LEAPS_MAX: usize = 64;
/// Number of eras whose beginning a shard remembers, for readers that start at a time.
pub const ERAS_KEPT: usize = 16;
/// Longest wait for a clock's correction before jobs are closed whose expiry date was skipped, ms. They do not start
/// meanwhile, so this can be long.
pub const EXPIRY_DOUBT_MS: u64 = 3_600_000;
/// The same before jobs start whose time was skipped, ms. It is short, because it delays them after every downtime.
pub const START_DOUBT_MS: u64 = 60_000;
/// A submission with an id this recent is still on its way for the first time, ms.
pub const FRESH_ID_MS: u64 = 5_000;
/// Maximum priority; the minimum is its negative. PanDA's priorities range from 0 to about 7,000.
pub const PRIORITY_MAX: i32 = 10_000;
/// Priority of jobs whose submitter names none, and the highest one that needs no special right.
pub const PRIORITY_DEFAULT: i32 = 1_000;
/// Up to this attempt, a job that goes back before it has begun keeps its place. Later it goes last, so that a job that
/// no worker wants holds up no others.
pub const PLACE_KEPT_ATTEMPTS: u32 = 3;
/// Maximum number of attempts that an owner can ask for at once.
pub const ATTEMPTS_MAX: u32 = 1_000;
/// Longest wait of a job that workers keep returning, ms.
pub const RETURN_WAIT_MS_MAX: u64 = 30_000;
/// Number of returns in a row, and of requests for a delay, that a job's status log records. Otherwise the log could
/// grow without limit.
pub const RETURNS_LOGGED_MAX: u32 = 100;
/// A task's jobs are held once workers have failed to start them this many times, while none has run.
pub const NOT_STARTED_MAX: u32 = 50;
/// The failures must also have lasted this long, so that a short outage of a registry holds no large task, ms.
pub const NOT_STARTED_MS_MIN: u64 = 20 * 60_000;
/// Maximum number of cores of a job: more than any machine has.
pub const CORES_MAX: u32 = 100_000;
/// Maximum run time, s: a year.
pub const WALL_TIME_S_MAX: u32 = 366 * 86_400;
/// Maximum number of live jobs in a shard, including those of arrays. A class counts them with 32 bits. Operators can
/// set a lower limit.
pub const LIVE_JOBS_MAX: u64 = 1_000_000_000;
/// Highest sequence number in a shard. Numbers are never reused.
pub const SEQ_MAX: u64 = moso_proto::id::SEQ_MAX;

/// Maximum number of a job's leases, including those that were returned. Records of attempts have 31 bits for it.
pub const LEASES_MAX: u32 = 1_000_000_000;

const _: () = {
    assert!(SUBMISSION_BYTES_MAX >= BODY_BYTES_HARD_MAX);
    assert!(ENTRY_BYTES_MAX > SUBMISSION_BYTES_MAX);
    assert!(LEASE_JOBS_MAX <= COMMAND_JOBS_MAX);
    assert!(PARENTS_MAX <= SUBMISSION_EDGES_MAX);
    assert!(LIVE_JOBS_MAX + SUBMISSION_JOBS_MAX as u64 <= u32::MAX as u64);
    assert!(ARRAY_JOBS_MAX as u64 <= LIVE_JOBS_MAX);
};

pub const DAY_MS: u64 = 24 * 3600 * 1000;
