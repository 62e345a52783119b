//! Tasks over files: a job for each part of a folder, bucket or Rucio dataset, and a place for what the jobs write.
//!
//! [`FileTask`] finds the input files, splits them into jobs, and submits the task. The cluster keeps the list of
//! files ([`Manifest`]) and the user's scripts ([`bundle`]); the data themselves never pass through a node.
//! [`TaskFiles`] shows the state of each file and fetches the outputs, [`Extension`] adds jobs for new files, and
//! [`Amendment`] changes what the jobs run and need. The crate `moso-runner` runs the jobs; see
//! `examples/count_words.rs`.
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
//! A task can build its program first and [`Merge`] its outputs, and another one can read them as they come. The
//! cluster does all that without the submitter's process:
//!
//! ```no_run
//! use moso_client::{Client, Command};
//! use moso_data::{FileTask, Merge};
//!
//! # async fn example(client: Client) -> moso_data::Result<()> {
//! let reco = FileTask::command("CERN", Command::new(["./reco", "{input}", "{output}"]))
//!     .send(".")
//!     .build(Command::shell("make reco"))
//!     .input("/data/run7")
//!     .output("/data/reco7")
//!     .key("reco of run 7")
//!     .submit(&client)
//!     .await?;
//! FileTask::command("CERN", Command::new(["fill", "{input}", "{output}"]))
//!     .follow(reco.id())
//!     .output("/data/hist7")
//!     .merge(Merge::new(Command::shell("hadd {output} {inputs}"), "/data/run7.hist"))
//!     .submit(&client)
//!     .await?;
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
//! Settings and credentials are found where the tools of AWS and Rucio keep them, such as in `AWS_ACCESS_KEY_ID`,
//! `~/.aws`, `RUCIO_CONFIG`, `X509_USER_PROXY` and `BEARER_TOKEN_FILE`. With `MOSO_` before their names, jobs do not
//! see the variables. The crate prints nothing: warnings go to `tracing`.

#![warn(missing_docs)]

mod amend;
pub mod bundle;
mod chain;
mod check;
mod copy;
pub mod environment;
mod error;
mod extend;
mod find;
pub mod links;
pub mod locality;
mod location;
mod logs;
mod manifest;
pub mod outputs;
pub mod overwrite;
pub mod panda;
pub mod parameters;
pub mod placeholders;
mod sites;
mod split;
mod stale;
mod stamp;
mod status;
mod steps;
pub mod storage;
pub mod streams;
mod submission;
mod target;
mod task;
mod text;
mod watch;
mod writer;

pub use amend::Amendment;
pub use copy::Fetched;
pub use error::{Error, Result};
pub use extend::{Extended, Extension};
pub use find::find;
pub use location::{Input, Location};
pub use logs::LogStore;
pub use manifest::Manifest;
pub use parameters::Parameters;
pub use split::{Events, JOB_FILES_MAX, SplitRule};
pub use status::{FileState, FileStatus, Indices, JobFiles, RowStatus, Stuck, TaskFiles};
pub use status::{Missing, MissingInput, fetch_kept};
pub use steps::{Merge, command_of};
pub use target::Target;
pub use task::{FileTask, Submitted};
pub use text::decode_text;
