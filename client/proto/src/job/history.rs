//! The layout of the history: Parquet files with a row for each job that has ended, which nodes write and `moso-history`
//! reads.
//!
//! There is a folder for each day (UTC), such as `day=2030-01-31`. `moso-parquet` describes the files in it. Its
//! folder [`ATTEMPTS`] has files of the same kinds, with a row for each attempt that ended on that day.
//! Its folder [`RETRIED`] has the rows that the day has lost, because their jobs were retried.

use std::time::{Duration, UNIX_EPOCH};

/// The last second of the year 9999 in Unix ms: later dates have no four-digit year.
const DATE_MS_MAX: u64 = 253_402_300_799_000;

/// Prefix of the names of the days' folders.
pub const DAY_PREFIX: &str = "day=";
/// The folder in a day's folder that has its attempts. Readers of whole folders, such as pandas, skip names like this.
pub const ATTEMPTS: &str = "_attempts";
/// The folder in a day's folder that has the ends of jobs which were retried afterwards. These rows do not count as jobs.
pub const RETRIED: &str = "_retried";
/// Extension of the files in [`RETRIED`], which a search for the files of jobs must not find either.
pub const RETRIED_EXTENSION: &str = "retried";
/// Extension of the files of jobs.
pub const EXTENSION: &str = "parquet";
/// Extension of the files of attempts. They are Parquet too, but a recursive search for the files of jobs must not find
/// them. Versions up to 0.5 gave them [`EXTENSION`].
pub const ATTEMPTS_EXTENSION: &str = "attempts";

/// The name of the folder for the jobs that ended on the day of this Unix time. Names sort as their days do.
pub fn day_folder(ms: u64) -> String {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms.min(DATE_MS_MAX)));
    format!("{DAY_PREFIX}{}", &time.to_string()[..10])
}

/// The names of the columns. Times are UTC timestamps in ms, and null if the job never got that far. A row of
/// an attempt has the values that its job would have had if it had ended then, and four more.
pub mod column {
    /// The job's id.
    pub const JOB: &str = "job";
    /// The id of the job's task.
    pub const TASK: &str = "task";
    /// The state in which the job ended.
    pub const STATE: &str = "state";
    /// Why the job is in that state.
    pub const REASON: &str = "reason";
    /// The queue at which the job ended.
    pub const QUEUE: &str = "queue";
    /// The task's owner.
    pub const OWNER: &str = "owner";
    /// The task's group. The word `group` is reserved in SQL.
    pub const WORKING_GROUP: &str = "working_group";
    /// The share that the job counted towards.
    pub const SHARE: &str = "share";
    /// The task's label.
    pub const LABEL: &str = "label";
    /// The worker of the last attempt.
    pub const WORKER: &str = "worker";
    /// The job's priority.
    pub const PRIORITY: &str = "priority";
    /// The number of the last attempt.
    pub const ATTEMPT: &str = "attempt";
    /// Cores that the job asked for.
    pub const CORES: &str = "cores";
    /// Memory that the job asked for, MiB.
    pub const MEMORY_MIB: &str = "memory_mib";
    /// When the job was submitted.
    pub const CREATED: &str = "created";
    /// When the job last became ready.
    pub const READY: &str = "ready";
    /// When the last attempt was leased.
    pub const LEASED: &str = "leased";
    /// When the last attempt started.
    pub const STARTED: &str = "started";
    /// When the job ended.
    pub const ENDED: &str = "ended";
    /// Time from `ready` to `leased`, ms.
    pub const WAIT_MS: &str = "wait_ms";
    /// Time from `leased` to `ended`, ms.
    pub const RUN_MS: &str = "run_ms";
    /// CPU time of the last attempt, ms.
    pub const CPU_MS: &str = "cpu_ms";
    /// Peak memory of the last attempt, KiB.
    pub const MEMORY_PEAK_KIB: &str = "memory_peak_kib";
    /// Exit code of the last attempt.
    pub const EXIT_CODE: &str = "exit_code";
    /// Source of the first error.
    pub const ERROR_SOURCE: &str = "error_source";
    /// Code of the first error.
    pub const ERROR_CODE: &str = "error_code";
    /// Text of the first error.
    pub const ERROR: &str = "error";
    /// The body type, or `none`. Files that versions up to 0.5 have written may lack this column.
    pub const KIND: &str = "kind";
    /// Of attempts: the host's part of the worker's name.
    pub const MACHINE: &str = "machine";
    /// Of attempts: the address of the log.
    pub const LOG_URL: &str = "log_url";
    /// Of attempts: 1 if it used up one of the job's attempts, 0 after a fault of the site.
    pub const COUNTED: &str = "counted";
    /// Of attempts: 1 in the second row of one whose result came after it was taken for lost. That row has no waiting or
    /// run time, and only the CPU time that the first one lacks.
    pub const LATE: &str = "late";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_days_folder_is_named_after_its_date() {
        assert_eq!(day_folder(0), "day=1970-01-01");
        assert_eq!(day_folder(1_893_456_000_000 - 1), "day=2029-12-31");
        assert_eq!(day_folder(u64::MAX), "day=9999-12-31");
    }
}
