//! The feature level: a number for the rules and the protocol of a version.
//!
//! Nodes with different levels refuse each other. Each group records its level in its log, so that entries from before an
//! upgrade are applied by the rules under which they were written.

/// The only level that this version serves.
pub const LEVEL: u32 = 11;
