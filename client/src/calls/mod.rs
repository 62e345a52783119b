//! Jobs that return values, and jobs that call functions.
//!
//! A worker [stores](crate::Client::store_value) what a job returns, and its owner reads the values in the order of the
//! jobs ([`InOrder`]) or as they come ([`Ends`]).
//!
//! ```no_run
//! use moso_client::calls::InOrder;
//! use moso_client::{Client, Job, JobOutcome, Worker};
//!
//! # async fn example(client: Client, task: moso_client::v1::SubmitReply) -> moso_client::Result<()> {
//! let own = client.clone();
//! tokio::spawn(Worker::new(&client).queue("CERN").run(move |job: Job| {
//!     let client = own.clone();
//!     async move {
//!         match client.store_value(&job, vec![7; 10_000_000].into()).await {
//!             Ok(value) => JobOutcome::finished().value(value),
//!             Err(error) => JobOutcome::failed("worker", 1, error.to_string()),
//!         }
//!     }
//! }));
//!
//! let mut ends = InOrder::new(&client);
//! ends.add(task.first_job_id..task.first_job_id + u64::from(task.jobs));
//! while !ends.is_empty() {
//!     for value in ends.next().await?.into_iter().filter_map(|end| end.value) {
//!         println!("{} bytes", client.read_data(value).await?.len());
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! [`Calls`] and [`NamedMap`] submit jobs that have a function and its arguments, and a worker gets these from a
//! [`CallReader`]. What the bytes mean is up to both sides; the Python package is built on this.

mod ends;
mod named;
mod read;
mod submit;
mod value;

pub use ends::{Ends, InOrder};
pub use named::NamedMap;
pub use read::CallReader;
pub use submit::{Calls, Sent};

use crate::error::{Error, Result};
use std::time::{Duration, Instant};

/// How long a repeat of a submission is safe: the cluster recognises it for an hour.
const PATIENCE: Duration = Duration::from_secs(45 * 60);
const PAUSE: Duration = Duration::from_secs(1);

/// Repeats a call through an outage, and while its user is at a limit.
async fn patiently<T, F: Future<Output = Result<T>>>(call: impl Fn() -> F) -> Result<T> {
    let began = Instant::now();
    loop {
        match call().await {
            Err(error) if error.is_retryable() && began.elapsed() < PATIENCE => {
                tracing::warn!("trying again: {error}");
                tokio::time::sleep(PAUSE).await;
            }
            answered => return answered,
        }
    }
}

fn malformed(error: prost::DecodeError) -> Error {
    Error::invalid(format!("the job is not a function call: {error}"))
}
