//! The moso client, for programs that submit or run jobs.
//!
//! Define a [`JobKind`], enqueue its values on a [`Queue`], and run them with a [`TypedWorker`]:
//!
//! ```no_run
//! use moso_client::{Client, JobKind};
//! use std::time::Duration;
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Measure {
//!     path: String,
//! }
//!
//! impl JobKind for Measure {
//!     const NAME: &str = "measure";
//!     type Output = u64;
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let files = Client::from_env().await?.queue("files");
//!
//!     // Workers usually run in other processes, on any number of machines.
//!     let worker = files.worker().slots(8).handle(|job: Measure, _ctx| async move {
//!         Ok(tokio::fs::metadata(&job.path).await?.len())
//!     });
//!     tokio::spawn(worker.run());
//!
//!     let job = files.enqueue(Measure { path: "/etc/hosts".into() }).timeout(Duration::from_mins(5)).await?;
//!     println!("{} bytes", job.output().await?);
//!     Ok(())
//! }
//! ```
//!
//! The guide in `client/docs/rust.md` builds a complete service.
//!
//! # Connecting
//!
//! [`Client::from_env`] finds the cluster and the caller's credentials in the same way as the `moso` command. To name
//! them yourself, use [`Client::connect_with`] with [`ClientOptions::tls`] and a [`Token`] or a user certificate. A
//! client discovers the other nodes, follows changes of leader, and retries calls when that is safe.
//!
//! # The low-level API
//!
//! A [`Submission`] describes any task, including arrays of [`Command`]s and jobs with dependencies. A [`Worker`] runs
//! a closure for each job's raw body, and a [`Session`] manages leases directly.
//!
//! Three crates build on this one: `moso-data` submits tasks over files, `moso-runner` runs jobs as processes, and
//! `moso-history` computes statistics about ended jobs.
//!
//! # Cargo features
//!
//! - `opentelemetry` makes each job's span a child of the span that enqueued it; see [`TraceContext`].
//!
//! # Compatibility
//!
//! The types in [`v1`] are generated from the API's messages, and later versions add fields to them. Build them with
//! `..Default::default()` and match them with `..`, so that your program keeps compiling.

#![warn(missing_docs)]

mod bodies;
pub mod calls;
mod client;
mod cluster;
mod discovery;
mod error;
mod jobs;
pub mod limits;
#[cfg(unix)]
pub mod local;
pub mod login;
mod net;
mod options;
pub mod output;
pub mod schedules;
mod session;
pub mod typed;
mod worker;

pub use bodies::command::{BadCommand, Command};
pub use bodies::staged::{BadBody, StagedCommand, StagedKind};
pub use client::Client;
pub use cluster::backup::ShardCopy;
pub use discovery::discover::{ConnectError, Discovery, is_loopback};
pub use discovery::settings::{Settings, Source};
pub use error::{Error, Result};
pub use jobs::submit::Submission;
pub use moso_proto as proto;
pub use moso_proto::v1;
pub use moso_proto::{Code, Secret};
pub use net::tls::{TlsOptions, Token};
pub use net::wire::NodeRef;
pub use options::ClientOptions;
pub use session::{Session, SessionOptions, Turn};
#[doc(inline)]
pub use typed::{
    Context, JobError, JobHandle, JobKind, JobOptions, JobState, JobStatus, OutputError, Queue, TestJob, TraceContext,
    TypedWorker,
};
pub use worker::job::{Job, LiveOutput, Phase};
pub use worker::lifetime::Leaving;
pub use worker::machine::{control_group_limits, this_machine};
pub use worker::outcome::JobOutcome;
pub use worker::signal::Stop;
pub use worker::{Worker, WorkerHandle, WorkerReport};

/// Compiles the Rust examples in the manual.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../../README.md")]
    mod readme {}
    #[doc = include_str!("../docs/rust.md")]
    mod guide {}
    #[doc = include_str!("../docs/rust-jobs.md")]
    mod jobs {}
    #[doc = include_str!("../docs/rust-workers.md")]
    mod workers {}
    #[doc = include_str!("../docs/rust-low-level.md")]
    mod low_level {}
}
