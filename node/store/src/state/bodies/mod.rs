//! Bodies that stay in the log segment in which they arrived. See `node/docs/bodies.md`.
//!
//! A body is either *inline*, as a row of its own, or has a *pointer*, but never both. Only a new number gets a pointer,
//! so a body can move from the log into a row but not back. Readers therefore look for a pointer first.

mod defects;
mod edits;
mod export;
mod files;
mod held;
mod pointers;
mod read;
mod write;

pub use defects::Defect;
pub(super) use edits::{Edit, Edits};
pub use files::{BodyFiles, split_body_file};
pub(super) use held::Logged;

/// Version of stores that may have pointers.
pub(super) const FORMAT: u32 = 4;
