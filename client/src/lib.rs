//! The moso client, for programs that submit or run jobs.
//!
//! Connect with [`Client::from_env`], and get a queue with [`Client::queue`].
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
//! The [guide] builds a complete service, and its further pages cover [jobs](guide::jobs), [workers](guide::workers),
//! [failures](guide::failures) and [tests](guide::testing).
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

// Rustdoc lists the methods of `Client` in the order of these modules.
mod discovery;

pub mod typed;

mod client;

mod bodies;
pub mod calls;
mod cluster;
mod error;
mod jobs;
pub mod limits;
#[cfg(unix)]
#[doc(hidden)]
pub mod local;
#[doc(hidden)]
pub mod login;
mod net;
mod options;
pub mod output;
pub mod schedules;
mod session;
mod worker;

#[doc(hidden)]
pub use bodies::command::BadCommand;
pub use bodies::command::Command;
#[doc(hidden)]
pub use bodies::shell::{Script, UnixAccount};
#[doc(hidden)]
pub use bodies::staged::{BadBody, Replaced, StagedCommand, StagedKind};
pub use client::Client;
#[doc(hidden)]
pub use cluster::backup::ShardCopy;
#[doc(hidden)]
pub use discovery::discover::is_loopback;
pub use discovery::discover::{ConnectError, Discovery};
pub use discovery::settings::{Settings, Source};
pub use error::{Error, Result, Unreached};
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
    Context, JobError, JobHandle, JobKind, JobOptions, JobQuery, JobState, JobStatus, Next, OutputError, Queue,
    TestJob, TestQueue, TraceContext, TypedWorker,
};
pub use worker::job::{Job, LiveOutput, Phase};
pub use worker::lifetime::Leaving;
#[doc(hidden)]
pub use worker::machine::{control_group_limits, this_machine};
pub use worker::outcome::JobOutcome;
pub use worker::signal::Stop;
pub use worker::{Worker, WorkerHandle, WorkerReport};

#[cfg(any(doc, doctest))]
#[doc = include_str!("../docs/rust.md")]
pub mod guide {
    #[doc = include_str!("../docs/rust-jobs.md")]
    pub mod jobs {}

    #[doc = include_str!("../docs/rust-workers.md")]
    pub mod workers {}

    #[doc = include_str!("../docs/rust-failures.md")]
    pub mod failures {}

    #[doc = include_str!("../docs/rust-testing.md")]
    pub mod testing {}

    #[doc = include_str!("../docs/rust-low-level.md")]
    pub mod low_level {}
}

/// Compiles the examples in the README.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
mod readme {}
