//! Data that calls and hints carry.

pub mod calls;
pub mod encoding;
pub mod hint_frame;
pub mod hints;
pub mod job_output;
pub mod lease;
pub mod rpc;
pub mod views;
