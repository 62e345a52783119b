//! Data that calls and hints carry.

pub mod calls;
pub mod encoding;
pub mod hint_frame;
pub mod hints;
pub mod lease;
pub mod rpc;
pub mod views;
