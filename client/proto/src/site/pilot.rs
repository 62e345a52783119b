//! What moso shares with PanDA's pilot: the body type of its jobs, its lease time, resource types and error codes.

/// The body type of jobs that only PanDA's pilot can run.
pub const BODY_TYPE: &str = "panda";

/// Lease time of a pilot's job at a queue with the default lease, ms. Pilots report every half hour, and PanDA
/// considers a pilot lost after this time.
pub const LEASE_MS: u32 = 3 * 3_600_000;

/// In the details of a pilot's job whose outputs another job reads, the key of a list with the scope, name and size of each.
pub const OUTPUTS_KEY: &str = "rucio_outputs";

/// The source of the errors with which the server ends a pilot's attempt.
pub const SERVER: &str = "taskBuffer";

/// The address of a pilot's log, which its id begins with: `URL|PR|VERSION`. Empty if it has none.
pub fn log_url(pilot_id: &str) -> &str {
    pilot_id.split('|').next().filter(|url| url.contains("://")).unwrap_or_default()
}

/// Memory for each core of a job that names none, and the most for a resource type without `_HIMEM`, MiB.
pub const MEMORY_MIB: u32 = 2_000;

/// PanDA's resource type for a job with these needs.
pub fn resource_type(cores: u32, memory_mib: u32) -> &'static str {
    match (cores > 1, memory_mib / cores.max(1) > MEMORY_MIB) {
        (false, false) => "SCORE",
        (false, true) => "SCORE_HIMEM",
        (true, false) => "MCORE",
        (true, true) => "MCORE_HIMEM",
    }
}

/// The new resource type of a job whose cores and memory change. `None`: it keeps its type. So does a job whose owner
/// has chosen another type than its needs gave, unless it has outgrown that.
pub fn resized_type(kind: &str, before: (u32, u32), after: (u32, u32)) -> Option<&'static str> {
    let new = resource_type(after.0, after.1);
    let follows = kind == resource_type(before.0, before.1) || new.strip_suffix("_HIMEM") == Some(kind);
    (before != after && new != kind && follows).then_some(new)
}

/// The pilot's error codes that moso's own workers report too, so that one table of retry rules serves both.
pub mod error {
    /// An input file could not be read. By the default rules, this does not use up an attempt.
    pub const STAGE_IN: i32 = 1099;
    /// An output file could not be stored. By the default rules, this does not use up an attempt.
    pub const STAGE_OUT: i32 = 1137;
    /// The command succeeded, but did not write its output.
    pub const NO_OUTPUT: i32 = 1165;
    /// The system killed the job for a lack of memory. By the default rules, its next attempt gets more.
    pub const OUT_OF_MEMORY: i32 = 1212;
    /// All codes for a lack of memory: also a failed allocation, and more than the queue allows.
    pub const NO_MEMORY: [i32; 3] = [OUT_OF_MEMORY, 1223, 1235];
    /// The job exceeded its wall time.
    pub const WALL_TIME: i32 = 1213;
    /// The command could not be run.
    pub const NOT_RUN: i32 = 1305;
}
