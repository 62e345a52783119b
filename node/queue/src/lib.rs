//! The replicated state machine of a shard, which decides what happens to jobs and tasks, and the leader's index of
//! ready jobs.
//!
//! Pure: no clock, I/O, randomness or unordered iteration. All replicas apply the same commands in the same order and
//! so have equal state ([`Machine::digest`]). The time is part of each entry, set by the leader.
//!
//! Each layer uses only those listed before it:
//!
//! 1. [`base`]: encoding helpers, errors and limits.
//! 2. [`records`]: commands, and the records of jobs and tasks.
//! 3. [`meta`]: the meta group's state machine, with queues, shares, users, settings and nodes.
//! 4. [`dispatch`]: the ready index, and the choice of a shard and a job for a worker.
//! 5. [`machine`]: a shard's state machine, which applies commands.
//! 6. [`leader`]: admission, permissions and the duties of a shard's leader.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod base;
pub mod dispatch;
pub mod leader;
pub mod machine;
pub mod meta;
pub mod records;

pub use base::error::{Error, Refusal};
pub use base::fault::Fault;
pub use dispatch::ready::ReadyIndex;
pub use leader::retry::{ArchivedTask, Chosen, NoRemake};
pub use machine::Machine;
pub use machine::tables::Class;
pub use machine::unwritten::Unwritten;
pub use records::class::{ClassId, ClassKey};
pub use records::command::{Command, Reply};
pub use records::effect::Effects;
pub use records::job::{Job, Reason};
pub use records::task::Task;
