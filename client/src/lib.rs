//! The moso client, for programs that submit or run jobs.
//!
//! A [`Client`] needs to know only some nodes of a cluster. It discovers the others and the shards' leaders, and
//! retries calls when that is safe: each submission has an id by which the cluster recognises repeats.
//!
//! ```no_run
//! use moso_client::{Client, Command, Submission, v1::TaskSpec};
//!
//! # async fn example() -> moso_client::Result<()> {
//! let client = Client::connect(["127.0.0.1:7001", "127.0.0.1:7011"]).await?;
//! let task = TaskSpec {
//!     queue: "CERN".into(),
//!     body_type: Command::BODY_TYPE.into(),
//!     body: Command::new(["simulate", "--events", "1000"]).encode(),
//!     ..TaskSpec::default()
//! };
//! let reply = client.submit(Submission::new(task).array(500)).await?;
//! println!("task {}", reply.task_id);
//! # Ok(())
//! # }
//! ```
//!
//! [`Client::from_env`] finds the cluster and the caller's credentials as the command `moso` does. With explicit
//! addresses on a cluster that requires authentication, set [`ClientOptions::tls`] to the certificate of the cluster's
//! authority, and identify yourself with a [`Token`] or a user's certificate. Files are read again when they change.
//!
//! A [`Worker`] leases jobs and runs an async closure for each. It takes care of heartbeats, kill signals, lost leases,
//! results and retries.
//!
//! ```no_run
//! use moso_client::{Client, Job, JobOutcome, Worker};
//!
//! # async fn simulate(body: &[u8]) -> bool { true }
//! # async fn example() -> moso_client::Result<()> {
//! let client = Client::connect(["127.0.0.1:7001"]).await?;
//! Worker::new(&client)
//!     .queue("CERN")
//!     .slots(8)
//!     .run(|job: Job| async move {
//!         tokio::select! {
//!             _ = job.stopped() => JobOutcome::cancelled(),
//!             good = simulate(&job.body) => match good {
//!                 true => JobOutcome::finished(),
//!                 false => JobOutcome::failed("simulate", 1, "no events"),
//!             },
//!         }
//!     })
//!     .await?;
//! # Ok(())
//! # }
//! ```
//!
//! Programs that hold many leases without a task for each use a [`Session`].
//!
//! Three crates build on this one: `moso-data` submits tasks over files, `moso-runner` runs jobs as processes, and
//! `moso-history` sums up ended jobs.
//!
//! # Compatibility
//!
//! The types in [`v1`] are generated from the API's messages, and later versions add fields to them. Build them with
//! `..Default::default()` and match them with `..`, as the examples do, so that your program keeps compiling.

#![warn(missing_docs)]

mod admin;
mod backup;
pub mod calls;
mod client;
mod command;
mod connect;
mod discover;
mod error;
mod files;
pub mod limits;
mod lists;
#[cfg(unix)]
pub mod local;
pub mod login;
mod net;
mod objects;
mod options;
mod partial;
mod provision;
mod query;
pub mod schedules;
mod session;
mod settings;
mod sites;
mod staged;
mod status;
mod submit;
mod tasks;
pub mod typed;
mod user;
mod watch;
mod worker;

pub use backup::ShardCopy;
pub use client::Client;
pub use command::{BadCommand, Command};
pub use discover::{ConnectError, Discovery, is_loopback};
pub use error::{Error, Result};
pub use moso_proto as proto;
pub use moso_proto::v1;
pub use moso_proto::{Code, Secret};
pub use net::tls::{TlsOptions, Token};
pub use net::wire::NodeRef;
pub use options::ClientOptions;
pub use session::{Session, SessionOptions, Turn};
pub use settings::{Settings, Source};
pub use staged::{BadBody, StagedCommand, StagedKind};
pub use submit::Submission;
#[doc(inline)]
pub use typed::{
    Context, JobError, JobHandle, JobKind, JobOptions, JobState, JobStatus, OutputError, Queue, TestJob, TraceContext,
    TypedWorker,
};
pub use worker::job::{Job, Phase};
pub use worker::lifetime::Leaving;
pub use worker::machine::{control_group_limits, this_machine};
pub use worker::outcome::JobOutcome;
pub use worker::signal::Stop;
pub use worker::{Worker, WorkerHandle, WorkerReport};
