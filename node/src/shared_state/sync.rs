//! The synchronization primitives of the wait queues. The models in `tests/src/model` compile the same source with
//! replacements that try out many interleavings of threads.

pub(crate) use arc_swap::ArcSwap;
pub(crate) use std::sync::atomic::{AtomicUsize, Ordering, fence};
pub(crate) use tokio::sync::Notify;
