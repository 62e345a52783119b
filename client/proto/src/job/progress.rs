//! The limits of progress reports, which workers and nodes share.

/// Maximum length of a progress message in bytes, because every heartbeat repeats it. Longer messages are truncated.
pub const MESSAGE_BYTES_MAX: usize = 200;
/// Maximum number of jobs whose progress one heartbeat reports, which keeps the reports below 1 MiB.
pub const REPORTS_MAX: usize = 4_096;
