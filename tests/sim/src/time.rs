//! Times and durations on which plans, clients and checks agree.

/// A range of durations in ms, both ends included.
pub type Span = (u64, u64);

/// Unix time at which every simulation starts, ms.
pub const EPOCH_MS: u64 = 1_700_000_000_000;

/// Longer than any run: timeouts and expiry dates this far away are reached only by wrong clocks.
pub const FAR_MS: u64 = 3_600_000;

/// The code of the timeouts that have this limit.
pub const FAR_CODE: u8 = 77;
