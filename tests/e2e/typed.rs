//! The typed Rust API.

mod ends;
mod enqueue;
mod handlers;
