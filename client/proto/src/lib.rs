//! moso's public API: identifiers, job states, error codes, the operator's objects, and the gRPC messages.
//!
//! Without features this crate has only plain types. The feature `messages` adds the protobuf messages, and `client` and
//! `server` the tonic stubs.

#![warn(missing_docs)]

mod auth;
mod cluster;
pub mod code;
mod grpc;
pub mod id;
mod job;
pub mod object;
mod site;
mod tag;

// The directories only group the sources. Public paths do not include them.
pub use auth::{grant, secret};
pub use cluster::{backup, health, homes, level, setting, shards, view};
#[cfg(feature = "server")]
pub use grpc::admission;
#[cfg(feature = "messages")]
pub use grpc::shape;
#[cfg(any(feature = "client", feature = "server"))]
pub use grpc::{codec, corked, direct};
pub use job::{body_type, call, counts, history, output, progress, result, rules, split, stage, state, step};
pub use site::{exclusion, pilot, pool, queue_data, worker};

pub use auth::secret::Secret;
pub use code::Code;
pub use id::{JobId, ShardId, TaskId};
pub use job::requirements::{Requirement, Requirements};
pub use job::stage::{JobStage, StateSet};
pub use job::state::{JobState, TaskState};
pub use tag::BadTag;
#[cfg(feature = "messages")]
pub use v1::ListOrder;

/// Messages and service stubs generated from `proto/*.proto`, where the API is documented.
#[cfg(feature = "messages")]
#[allow(missing_docs, clippy::all, clippy::unwrap_used)]
pub mod v1 {
    include!("../generated/moso.v1.rs");
}

/// The encoded `FileDescriptorSet` of the API, for server reflection.
#[cfg(feature = "server")]
pub static FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("../generated/descriptors.bin");

/// Maximum size of a gRPC message in either direction, bytes: twice a full submission (4 MiB of bodies) or lease reply.
pub const MESSAGE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Metadata key of an error's [`Code`].
pub const META_CODE: &str = "moso-code";
/// Metadata key of the time after which a retry may succeed, ms.
pub const META_RETRY_AFTER: &str = "moso-retry-after-ms";
/// Metadata key of the address of the shard's leader.
pub const META_LEADER: &str = "moso-leader";
/// Metadata key of the epoch of the homes, in the reply to a submission.
pub const META_HOMES_EPOCH: &str = "moso-homes-epoch";
/// Metadata key with which a worker names the lease for which it reads, as `JOB.ATTEMPT`.
pub const META_LEASE: &str = "moso-lease";
