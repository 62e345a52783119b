//! The jobs that the driver submits and runs.

pub mod body;
pub mod mixed;
pub mod pilots;
pub mod plain;
