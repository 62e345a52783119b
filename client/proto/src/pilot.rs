//! What moso shares with PanDA's pilot: the body type of its jobs, its lease time, and its error codes.

/// The body type of jobs that only PanDA's pilot can run.
pub const BODY_TYPE: &str = "panda";

/// Lease time of a pilot's job at a queue with the default lease, ms. Pilots report every half hour, and PanDA
/// considers a pilot lost after this time.
pub const LEASE_MS: u32 = 3 * 3_600_000;

/// The address of a pilot's log, which its id begins with: `URL|PR|VERSION`. Empty if it has none.
pub fn log_url(pilot_id: &str) -> &str {
    pilot_id.split('|').next().filter(|url| url.contains("://")).unwrap_or_default()
}

/// The pilot's error codes that moso's own workers report too, so that one table of retry rules serves both.
pub mod error {
    /// An input file could not be read. By the default rules, this does not use up an attempt.
    pub const STAGE_IN: i32 = 1099;
    /// An output file could not be stored. By the default rules, this does not use up an attempt.
    pub const STAGE_OUT: i32 = 1137;
    /// The command succeeded, but did not write its output.
    pub const NO_OUTPUT: i32 = 1165;
    /// The job exceeded its wall time.
    pub const WALL_TIME: i32 = 1213;
    /// The command could not be run.
    pub const NOT_RUN: i32 = 1305;
}
