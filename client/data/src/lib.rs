//! Tasks over files: a job for each part of a folder, bucket or Rucio dataset, and a place for what the jobs write.
//!
//! [`FileTask`] finds the input files, splits them into jobs, and submits the task. The cluster keeps the list of
//! files ([`Manifest`]) and the user's scripts ([`bundle`]); the data themselves never pass through a node.
//! [`TaskFiles`] shows the state of each file and fetches the outputs, and [`Extension`] adds jobs for new files. The
//! crate `moso-runner` runs the jobs; `examples/count_words.rs` does all of it.
//!
//! ```no_run
//! use moso_client::{Client, Command};
//! use moso_data::{FileTask, SplitRule, TaskFiles};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::from_env().await?;
//! let task = FileTask::command("CERN", Command::new(["python3", "reco.py", "{inputs}", "-o", "{output}"]))
//!     .input("/data/run7/*.root")
//!     .split(SplitRule::files(10))
//!     .output("/data/out7/{stem}.hist")
//!     .send("reco.py")
//!     .submit(&client)
//!     .await?;
//! client.wait_for_task(task.id()).await?;
//! for file in TaskFiles::open(&client, task.id()).await?.files().await? {
//!     println!("{}: {}", file.input.path, file.state);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! The parts work without a cluster too:
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let folder = tempfile::tempdir()?;
//! for name in ["a.txt", "b.txt", "c.txt"] {
//!     std::fs::write(folder.path().join(name), "data")?;
//! }
//! let inputs = moso_data::find(&[format!("{}/*.txt", folder.path().display())]).await?;
//! assert_eq!(moso_data::SplitRule::files(2).split(&inputs), [0..2, 2..3]);
//! # Ok(())
//! # }
//! ```
//!
//! Credentials come from the environment: `AWS_ACCESS_KEY_ID`, `AWS_ENDPOINT_URL` and so on for S3, and `RUCIO_CONFIG`
//! or `RUCIO_HOST`, `RUCIO_ACCOUNT` and so on for Rucio. With `MOSO_` before their names, jobs do not see them. The
//! crate prints nothing: warnings go to `tracing`.

#![warn(missing_docs)]

pub mod bundle;
mod error;
mod extend;
mod find;
pub mod locality;
mod location;
mod logs;
mod manifest;
pub mod overwrite;
pub mod placeholders;
mod split;
mod status;
pub mod storage;
mod target;
mod task;
mod text;

pub use error::{Error, Result};
pub use extend::{Extended, Extension};
pub use find::find;
pub use location::{Input, Location};
pub use logs::LogStore;
pub use manifest::Manifest;
pub use split::{JOB_FILES_MAX, SplitRule};
pub use status::{Fetched, FileState, FileStatus, JobFiles, Stuck, TaskFiles};
pub use target::Target;
pub use task::{FileTask, Submitted};
pub use text::decode_text;
