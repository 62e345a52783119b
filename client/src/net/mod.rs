//! Connections to nodes: which node gets a call, over which stream, and when it is tried again.

pub mod connector;
pub mod pool;
pub mod pushed_ends;
pub mod recorder;
pub mod retry;
pub mod stubs;
pub mod submission_id;
pub mod submissions;
pub mod tls;
pub mod view;
pub mod waiters;
pub mod watches;
pub mod wire;
