//! The typed Rust API.

mod ends;
mod enqueue;
pub mod failures;
mod handlers;
