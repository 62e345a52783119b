//! The typed Rust API.

mod enqueue;
mod handlers;
