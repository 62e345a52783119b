//! Reading the output of running jobs.

/// Maximum size of a chunk of output, in bytes. Chunks share a stream with heartbeats, and must not delay them.
pub const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Maximum number of reads that wait for one worker, for the same reason.
pub const READS_MAX: usize = 16;

/// Maximum number of outputs of lost attempts in one frame. They take up to 4 MiB, like a frame of results.
pub const LOST_OUTPUTS_MAX: usize = 1_000;

#[cfg(feature = "messages")]
impl crate::v1::OutputStatus {
    /// Why a running job's output could not be read, as a clause for users. `None` if it could.
    pub fn obstacle(self) -> Option<&'static str> {
        match self {
            Self::Open | Self::Complete => None,
            Self::NotHeld => Some("the job is just starting or ending"),
            Self::Unreachable => Some("its worker is not connected, or is a PanDA pilot"),
            Self::Unsupported => Some("its worker does not offer the output of running jobs"),
        }
    }
}
