//! Questions about ended jobs, also about those that the cluster has forgotten.
//!
//! Nodes write a row for each job and each attempt to Parquet files, some seconds after it has ended. A job that is retried
//! counts only with its last end. A [`Query`] groups these rows and sums them up; a [`History`] finds the files in the
//! cluster's folder, another folder or a bucket.
//!
//! ```no_run
//! use moso_history::{DAY, History, Query};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = moso_client::Client::from_env().await?;
//! let query = Query::by(["day", "queue"]).only("owner", "ann").since(30 * DAY);
//! for (group, sum) in History::of_cluster(&client).await?.sum(&query).await? {
//!     println!("{} at {}: {} jobs, {} ms of CPU", group[0], group[1], sum.jobs, sum.cpu_ms);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! No cluster is needed to read the files:
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> moso_history::Result<()> {
//! # let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/formats/v0.2/history");
//! let query = moso_history::Query::by(["state"]).since(std::time::Duration::MAX);
//! let groups = moso_history::History::open(folder)?.sum(&query).await?;
//! assert!(groups.iter().any(|(group, sum)| group[0] == "finished" && sum.finished == sum.jobs));
//! assert!(query.csv(&groups).starts_with("state,jobs,finished,"));
//! # Ok(())
//! # }
//! ```
//!
//! The names of the columns are in [`moso_proto::history::column`].

#![warn(missing_docs)]

mod column;
mod copy;
mod error;
mod export;
mod files;
mod mirror;
mod query;
mod source;
mod sum;
mod time;

pub use error::{Error, Result};
pub use files::Snapshot;
pub use query::{Group, Query};
pub use source::History;
pub use sum::Sum;
pub use time::{DAY, HOUR, MINUTE, period_name};
