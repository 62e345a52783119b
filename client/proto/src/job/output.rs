//! Limits on reading the output of running jobs.

/// Maximum size of a chunk of output, in bytes. Chunks share a stream with heartbeats, and must not delay them.
pub const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Maximum number of reads that wait for one worker, for the same reason.
pub const READS_MAX: usize = 16;

/// Maximum number of outputs of lost attempts in one frame. They take up to 4 MiB, like a frame of results.
pub const LOST_OUTPUTS_MAX: usize = 1_000;
