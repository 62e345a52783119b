//! Tests the client with nodes that the test simulates.

#![allow(clippy::unwrap_used)]

mod advice;
mod calls;
mod node;
mod sessions;
mod workers;
