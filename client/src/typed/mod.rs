//! Jobs as Rust types. Start with [`Client::queue`](crate::Client::queue).
//!
//! A typed job is an ordinary job whose body type is its [kind's name](JobKind::NAME), and whose body and return value
//! are JSON. Programs in other languages can therefore enqueue and run the same jobs.

mod bulk;
mod counts;
mod enqueue;
mod handle;
mod json;
mod kind;
mod options;
mod query;
mod queue;
mod request;
mod schedule;
mod status;
mod test_queue;
mod trace;
mod worker;

pub use bulk::{EnqueueAll, EnqueueAllError};
pub use counts::{FailureGroup, KindCount};
pub use enqueue::Enqueue;
pub use handle::JobHandle;
pub use kind::JobKind;
pub use options::JobOptions;
pub use query::{Changed, JobInfo, JobQuery};
pub use queue::Queue;
pub use schedule::Schedule;
pub use status::{JobState, JobStatus, OutputError, Progress};

pub use test_queue::{Enqueued, TestQueue};
pub use trace::TraceContext;
pub use worker::{Context, JobError, Next, TestJob, TypedWorker};
