//! Local files: reads the text that people write, and replaces files atomically.

#![warn(missing_docs)]

pub mod file;
pub mod text;
