//! What shuttle checks: the ready index and the wait queues.

#[path = "../arc_swap.rs"]
mod arc_swap;
#[path = "../notify.rs"]
mod notify;
mod queues;

/// The types that the included sources use.
pub(crate) mod sync {
    pub(crate) use super::arc_swap::ArcSwap;
    pub(crate) use super::notify::Notify;
    pub(crate) use super::queues::{SegQueue, SkipMap};
    pub(crate) use shuttle::sync::Mutex;
    pub(crate) use shuttle::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering, fence};
}

use moso_queue::dispatch::withheld;
use moso_queue::records::plan::Rank;
use moso_queue::{ClassId, ClassKey};

#[path = "../../../../node/queue/src/dispatch/ready/mod.rs"]
pub mod ready;
#[path = "../../../../node/src/shared_state/waiting.rs"]
pub mod waiting;
