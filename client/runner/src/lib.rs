//! Runs moso's jobs as processes on Linux, as `moso worker` does.
//!
//! A [`Runner`] leases commands that fit this machine's cores, memory, disk and GPUs. It gives each job its files, runs it in
//! a process group of its own, measures it, keeps its log, and publishes its output once it has succeeded. If the
//! program is killed, a second process ends its jobs and deletes their folders.
//!
//! ```no_run
//! use moso_client::Client;
//! use moso_runner::{Event, Runner};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::from_env().await?;
//! let runner = Runner::new(&client).queue("CERN").slots(8).on_event(|event| {
//!     if let Event::Ended { job, ended, .. } = event {
//!         println!("job {}: {}", job.id, ended.exit());
//!     }
//! });
//! let handle = runner.handle();
//! tokio::spawn(async move {
//!     let _ = tokio::signal::ctrl_c().await;
//!     handle.drain();
//! });
//! let report = runner.run().await?;
//! println!("{} jobs finished", report.finished);
//! # Ok(())
//! # }
//! ```
//!
//! A program with a [`Worker`](moso_client::Worker) of its own can run single commands with [`Process`]. That has no
//! sandbox, so the worker should [offer](moso_client::Worker::offer) `exposes_credentials`, to get only its own user's jobs.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> std::io::Result<()> {
//! let command = moso_client::Command::new(["sh", "-c", "echo $GREETING; exit 3"]);
//! let ended = moso_runner::Process::new(&command).env("GREETING", "hello").run(std::future::pending()).await?;
//! assert_eq!((ended.exit_code, &ended.output[..]), (3, &b"hello\n"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! Jobs do not inherit variables whose names begin with `MOSO_`. The crate prints nothing: warnings go to `tracing`.

#![warn(missing_docs)]

mod cache;
mod call;
mod container;
mod environment;
mod host;
mod images;
mod isolation;
mod job;
mod log;
mod machine;
mod outage;
mod outcome;
mod process;
mod python;
mod rescue;
mod runner;
mod sandbox;
mod shortage;
mod stage;

pub use container::has_container_runtime;
pub use host::Event;
pub use isolation::Isolation;
pub use machine::allocation::Allocation;
pub use process::guard::{Guard, guard_jobs};
pub use process::memory::Excess;
pub use process::orphans::adopt_orphans;
pub use process::{Cause, Ended, Process};
pub use python::Python;
pub use runner::{BODY_TYPES, END_MARGIN, Error, Runner, RunnerHandle, hide_environment};
