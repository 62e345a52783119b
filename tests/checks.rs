//! Tests that need several crates, but no processes of their own.

#![allow(clippy::unwrap_used)]

mod folders;
mod formats;
mod fuzzing;
mod layers;
mod models;
