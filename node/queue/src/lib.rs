//! The replicated state machine of a shard, which decides what happens to jobs and tasks, and the leader's index of
//! ready jobs.
//!
//! Pure: no clock, I/O, randomness or unordered iteration. All replicas apply the same commands in the same order and
//! so have equal state ([`Machine::digest`]). The time is part of each entry, set by the leader.
//!
//! ```text
//! command.rs   replicated commands; command/encoding.rs their format; entry.rs a batch of them
//! machine/     applies commands, one short function for each; effect.rs what the node must do then
//! rerun.rs     which ended jobs run again, and the command for them
//! unwritten.rs changes that are not in the store yet
//! job.rs task.rs class.rs   the records; rest.rs array jobs without one; dependencies.rs between jobs
//! task/near.rs the storages that an array's jobs prefer, and input that is brought to one
//! tables/      the records in memory; changing one marks it for writing
//! plan.rs      when the jobs of a task may run, and what follows when one fails
//! workflow/    a task with steps; notice.rs whom to tell about a task; blob.rs files that the shard keeps
//! time.rs      the shard's time: its jumps, and how long it has run
//! rows.rs      what is on disk only: ended workflows, results of their jobs, indexes, blobs
//! ready.rs     the leader's lock-free index: queue -> share -> priority -> class -> FIFO
//! filter.rs    matches workers with classes (PanDA's getJob filters); share.rs the order of shares
//! placement/   where jobs prefer to run, which places fail them, and room for wide jobs
//! meta/        the meta group's state machine: queues, shares, users, settings, nodes
//! rights.rs    who may do what to a job; fault.rs why a request was refused
//! check.rs     checks all invariants, for tests and `moso-node verify`
//! ```

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod blob;
mod bodies;
pub mod check;
pub mod class;
pub mod codec;
pub mod command;
pub mod dependencies;
pub mod effect;
pub mod entry;
pub mod error;
pub mod fault;
pub mod filter;
pub mod job;
pub mod limits;
pub mod machine;
pub mod meta;
pub mod notice;
pub mod placement;
pub mod plan;
pub mod ready;
mod rerun;
mod rest;
pub mod rights;
pub mod rows;
pub mod share;
mod sync;
pub mod tables;
pub mod task;
pub mod time;
pub mod unwritten;
pub mod workflow;

pub use class::{ClassId, ClassKey};
pub use command::{Command, Reply};
pub use effect::Effects;
pub use error::{Error, Refusal};
pub use fault::Fault;
pub use job::{Job, Reason};
pub use machine::Machine;
pub use ready::ReadyIndex;
pub use rerun::{ArchivedTask, Chosen};
pub use tables::Class;
pub use task::Task;
pub use unwritten::Unwritten;
