//! What loom checks: the wait queues, which rely on fences.

#[path = "../arc_swap.rs"]
mod arc_swap;
#[path = "../notify.rs"]
mod notify;

/// The types that the included source uses.
pub(crate) mod sync {
    pub(crate) use super::arc_swap::ArcSwap;
    pub(crate) use super::notify::Notify;
    pub(crate) use loom::sync::Mutex;
    pub(crate) use loom::sync::atomic::{AtomicUsize, Ordering, fence};
}

#[path = "../../../../node/src/shared_state/waiting.rs"]
pub mod waiting;
