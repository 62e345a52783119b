//! The settings that can be changed while the cluster runs.

/// A setting's name, unit, range, default and meaning.
#[derive(Clone, Copy, Debug)]
pub struct Schema {
    /// Name, as given to `moso settings`.
    pub name: &'static str,
    /// Unit of the value.
    pub unit: &'static str,
    /// Smallest value.
    pub min: u64,
    /// Largest value.
    pub max: u64,
    /// Value if none is set.
    pub default: u64,
    /// Meaning.
    pub doc: &'static str,
}

/// Part of the leases that go to the oldest job instead of the best one (PanDA's SLOPPY_DISPATCH_RATIO).
pub const SLOPPY_DISPATCH_PERCENT: Schema = Schema {
    name: "sloppy_dispatch_percent",
    unit: "percent",
    min: 0,
    max: 100,
    default: 11,
    doc: "percentage of leases that go to the oldest job regardless of share and priority, so that no job starves",
};
/// How long a job waits for another place than the one where it failed.
pub const RETRY_ELSEWHERE_S: Schema = Schema {
    name: "retry_elsewhere_s",
    unit: "s",
    min: 0,
    max: 86_400,
    default: 60,
    doc: "how long a retry waits for a different queue or machine, if none is starting similar jobs; 0: no wait",
};
/// How long a job waits for a queue near its input.
pub const NEAR_DATA_S: Schema = Schema {
    name: "near_data_s",
    unit: "s",
    min: 0,
    max: 2_592_000,
    default: 1_800,
    doc: "how long a job waits for a queue near its input data, if none is starting similar jobs; 0: no wait",
};
/// How long a job waits for a preferred queue that has no workers yet.
pub const WORKER_ARRIVAL_S: Schema = Schema {
    name: "worker_arrival_s",
    unit: "s",
    min: 0,
    max: 86_400,
    default: 600,
    doc: "how long a job waits for workers to arrive at an open queue that it prefers; 0: no wait",
};
/// Whether the cluster excludes queues and machines.
pub const EXCLUDE_FAILING: Schema = Schema {
    name: "exclude_failing",
    unit: "on or off",
    min: 0,
    max: 1,
    default: 1,
    doc: "1: exclude queues and machines that fail jobs which succeed elsewhere; 0: only exclude manually",
};
/// Interval between probes.
pub const PROBE_EVERY_S: Schema = Schema {
    name: "probe_every_s",
    unit: "s",
    min: 1,
    max: 86_400,
    default: 60,
    doc: "how often an automatically excluded queue or machine is sent one job as a test",
};
/// Maximum size of the body of a job.
pub const BODY_BYTES_MAX: Schema = Schema {
    name: "body_bytes_max",
    unit: "bytes",
    min: 1024,
    max: 1024 * 1024,
    default: 64 * 1024,
    doc: "maximum size of a job body",
};
/// How long successful jobs are kept.
pub const ARCHIVE_DAYS: Schema = Schema {
    name: "archive_days",
    unit: "days",
    min: 1,
    max: 3650,
    default: 3,
    doc: "how long successful jobs are kept, and others too if this is set and failed_days is not",
};
/// How long unsuccessful jobs are kept, if that is longer than [`ARCHIVE_DAYS`].
pub const FAILED_DAYS: Schema = Schema {
    name: "failed_days",
    unit: "days",
    min: 0,
    max: 3650,
    default: 0,
    doc: "how long unsuccessful jobs are kept and can be retried; 0: archive_days if that is set, or else task_days",
};
/// How long successful jobs are kept, if that is shorter than [`ARCHIVE_DAYS`].
pub const KEEP_FINISHED_S: Schema = Schema {
    name: "keep_finished_s",
    unit: "s",
    min: 0,
    max: 3650 * 86_400,
    default: 0,
    doc: "delete successful jobs this long after their task has ended; 0: keep them for archive_days",
};

/// Part of a shard's leases that may expire at the same time.
pub const EXPIRY_BREAKER_PERCENT: Schema = Schema {
    name: "expiry_breaker_percent",
    unit: "percent",
    min: 1,
    max: 100,
    default: 20,
    doc: "delay expiry by one lease period if over this percentage of a shard's workers go silent within 10 s",
};
/// Delay between the end of a lease and the next attempt.
pub const LEASE_GRACE_MS: Schema = Schema {
    name: "lease_grace_ms",
    unit: "ms",
    min: 0,
    max: 600_000,
    default: 5_000,
    doc: "delay between the end of a lease and the job's next attempt",
};
/// Maximum number of live jobs of one shard.
pub const SHARD_JOBS_MAX: Schema = Schema {
    name: "shard_jobs_max",
    unit: "jobs",
    min: 1_000,
    max: 100_000_000,
    default: 20_000_000,
    doc: "maximum number of live jobs in a shard; further submissions must be retried later",
};

/// Replicas of each shard.
pub const REPLICAS: Schema = Schema {
    name: "replicas",
    unit: "replicas",
    min: 0,
    max: 5,
    default: 0,
    doc: "replicas of each shard: 1, 3 or 5; 0: as many as when the cluster was created",
};
/// Whether replicas move between nodes automatically.
pub const REBALANCE: Schema = Schema {
    name: "rebalance",
    unit: "on or off",
    min: 0,
    max: 1,
    default: 1,
    doc: "1: replicas and leaders are balanced across nodes automatically; 0: only on request",
};
/// Maximum number of shards that change their replicas at the same time.
pub const MOVES_MAX: Schema = Schema {
    name: "moves_max",
    unit: "shards",
    min: 1,
    max: 64,
    default: 2,
    doc: "maximum number of shards moving replicas at once; each move copies the shard's data to another node",
};

/// The cluster's feature level, which the meta group's leader records.
pub const FEATURE_LEVEL: Schema = Schema {
    name: "feature_level",
    unit: "level",
    min: 1,
    // Nodes must accept levels that they do not support, as the other nodes do. They stop afterwards.
    max: u32::MAX as u64,
    default: 1,
    doc: "version of the rules that the cluster follows; raised automatically by an upgrade, never lowered",
};

/// Number of scouts of PanDA's tasks.
pub const PANDA_SCOUTS: Schema = Schema {
    name: "panda_scouts",
    unit: "jobs",
    min: 0,
    max: 100,
    default: 10,
    doc: "number of scout jobs that run first in a large PanDA task; 0: none",
};
/// Default memory of PanDA's tasks.
pub const PANDA_MEMORY_MIB: Schema = Schema {
    name: "panda_memory_mib",
    unit: "MiB",
    min: 1,
    max: 1_000_000,
    default: 2_000,
    doc: "default memory per core for a PanDA task, used until its scout jobs have run",
};
/// Default number of attempts in PanDA's tasks.
pub const PANDA_ATTEMPTS: Schema = Schema {
    name: "panda_attempts",
    unit: "attempts",
    min: 1,
    max: 100,
    default: 3,
    doc: "default number of attempts per job for a PanDA task",
};
/// Default limit on the input of a job in PanDA's tasks.
pub const PANDA_INPUT_MIB: Schema = Schema {
    name: "panda_input_mib",
    unit: "MiB",
    min: 0,
    max: 100_000_000,
    default: 10_240,
    doc: "maximum input per job if a PanDA task does not specify files, events or size per job; 0: no limit",
};
/// Speed of a core, by which the CPU time of PanDA's tasks becomes a run time.
pub const PANDA_CORE_POWER: Schema = Schema {
    name: "panda_core_power",
    unit: "HS06",
    min: 1,
    max: 1_000,
    default: 10,
    doc: "speed of one core, used to convert a PanDA task's cpuTime into a run time",
};

/// Maximum length of the audit log.
pub const AUDIT_ENTRIES_MAX: Schema = Schema {
    name: "audit_entries_max",
    unit: "entries",
    min: 100,
    max: 100_000,
    default: 10_000,
    doc: "maximum number of entries in the audit log; the oldest are deleted first",
};
/// How long entries of the audit log are kept.
pub const AUDIT_DAYS: Schema = Schema {
    name: "audit_days",
    unit: "days",
    min: 1,
    max: 3650,
    default: 365,
    doc: "how long entries of the audit log are kept",
};

/// How fast past use is forgotten.
pub const PAST_USE_HOURS: Schema = Schema {
    name: "past_use_hours",
    unit: "hours",
    min: 0,
    max: 8_760,
    default: 24,
    doc: "half-life of a user's past usage in fair-share scheduling; 0: ignore past usage",
};
/// The weight of a GPU in shares, in fairness between users and in past usage.
pub const CORES_PER_GPU: Schema = Schema {
    name: "cores_per_gpu",
    unit: "cores",
    min: 0,
    max: 1_000,
    default: 8,
    doc: "in fair-share scheduling, each GPU counts as this many cores in addition to the job's own",
};

/// How long a task with steps or files is remembered after its end.
pub const TASK_DAYS: Schema = Schema {
    name: "task_days",
    unit: "days",
    min: 1,
    max: 3650,
    default: 30,
    doc: "how long a task with a key, files or steps is kept, and can be retried, after it ends",
};
/// Maximum number of one user's tasks with steps or files in a shard.
pub const USER_TASKS_MAX: Schema = Schema {
    name: "user_tasks_max",
    unit: "tasks",
    min: 1,
    max: 100_000_000,
    default: 1_000_000,
    doc: "maximum number of tasks with steps or files (live or ended) per user in each shard",
};
/// Maximum size of one user's stored files in a shard.
pub const USER_FILES_MIB: Schema = Schema {
    name: "user_files_mib",
    unit: "MiB",
    min: 1,
    max: 100_000_000,
    default: 20_480,
    doc: "maximum total size of uploads and file lists per user in each shard",
};
/// Maximum size of the payloads that are kept for one user's unsuccessful jobs.
pub const USER_FAILED_MIB: Schema = Schema {
    name: "user_failed_mib",
    unit: "MiB",
    min: 1,
    max: 100_000_000,
    default: 20_480,
    doc: "a user's submissions are refused while the payloads of their unsuccessful jobs exceed this size",
};

/// How long a task may be without a running job before its targets are notified.
pub const TASK_WAIT_S: Schema = Schema {
    name: "task_wait_s",
    unit: "s",
    min: 1,
    max: 31_536_000,
    default: 86_400,
    doc: "how long a task can have no running jobs before a notification explains why it is waiting",
};

/// How long the jobs of a PanDA task wait for a transfer that does not advance.
pub const TRANSFER_WAIT_S: Schema = Schema {
    name: "transfer_wait_s",
    unit: "s",
    min: 1,
    max: 2_592_000,
    default: 43_200,
    doc: "how long a PanDA task waits for a stalled transfer of its input or output",
};

/// Whether what is kept for a time is deleted by the calendar, and so also by a wrong clock.
pub const DELETE_BY_DATE: Schema = Schema {
    name: "delete_by_date",
    unit: "on or off",
    min: 0,
    max: 1,
    default: 0,
    doc: "1: downtime and clock jumps count towards retention periods",
};

/// All settings. Their order is part of the meta group's refusals, so new ones go last.
pub fn all() -> impl Iterator<Item = &'static Schema> {
    [
        SLOPPY_DISPATCH_PERCENT,
        BODY_BYTES_MAX,
        ARCHIVE_DAYS,
        EXPIRY_BREAKER_PERCENT,
        LEASE_GRACE_MS,
        SHARD_JOBS_MAX,
        REPLICAS,
        REBALANCE,
        MOVES_MAX,
        FEATURE_LEVEL,
        AUDIT_ENTRIES_MAX,
        AUDIT_DAYS,
        PAST_USE_HOURS,
        PANDA_SCOUTS,
        PANDA_MEMORY_MIB,
        PANDA_ATTEMPTS,
        PANDA_INPUT_MIB,
        PANDA_CORE_POWER,
        TASK_DAYS,
        USER_TASKS_MAX,
        USER_FILES_MIB,
        TASK_WAIT_S,
        DELETE_BY_DATE,
        RETRY_ELSEWHERE_S,
        NEAR_DATA_S,
        TRANSFER_WAIT_S,
        EXCLUDE_FAILING,
        PROBE_EVERY_S,
        WORKER_ARRIVAL_S,
        CORES_PER_GPU,
        KEEP_FINISHED_S,
        FAILED_DAYS,
        USER_FAILED_MIB,
    ]
    .iter()
}

/// For how many days a task and its jobs are kept after their end. A task is kept for the longest period that applies to
/// it, and each period is at least as long as the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptDays {
    /// Any task.
    pub any: u64,
    /// A task with a job that has not succeeded.
    pub unsuccessful: u64,
    /// A task with a key, files or steps. It outlasts the others by a day, because the archive drops whole days and must
    /// not know a task whose results are gone.
    pub with_steps: u64,
}

impl KeptDays {
    /// `set` returns the value of a setting that an operator has set.
    pub fn new(set: impl Fn(&Schema) -> Option<u64>) -> KeptDays {
        let [archive, failed, task] = [&ARCHIVE_DAYS, &FAILED_DAYS, &TASK_DAYS].map(set);
        let (any, task) = (archive.unwrap_or(ARCHIVE_DAYS.default), task.unwrap_or(TASK_DAYS.default));
        let unsuccessful = failed.filter(|days| *days > 0).or(archive).unwrap_or(task).max(any);
        KeptDays { any, unsuccessful, with_steps: task.max(unsuccessful + 1) }
    }
}

/// The setting with this name.
pub fn find(name: &str) -> Option<&'static Schema> {
    all().find(|s| s.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_period_of_retention_is_at_least_as_long_as_the_one_before() {
        let days = |set: &[(&str, u64)]| {
            let kept = KeptDays::new(|schema| Some(set.iter().find(|one| one.0 == schema.name)?.1));
            [kept.any, kept.unsuccessful, kept.with_steps]
        };
        assert_eq!(days(&[]), [3, 30, 31]);
        assert_eq!(days(&[("archive_days", 3), ("task_days", 90), ("failed_days", 0)]), [3, 3, 90]);
        assert_eq!(days(&[("archive_days", 1), ("failed_days", 14)]), [1, 14, 30]);
        assert_eq!(days(&[("archive_days", 60), ("failed_days", 14)]), [60, 60, 61]);
        assert_eq!(days(&[("task_days", 1)]), [3, 3, 4]);
    }
}
