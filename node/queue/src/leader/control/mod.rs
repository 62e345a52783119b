//! Decides what users' requests do to existing tasks: retries, amendments, and actions such as kill and hold.
//!
//! The rules are the pure functions in [`retry`], [`amend`] and [`act`]. A retry or an amendment takes several commands,
//! and later ones depend on the replies to earlier ones. [`Control`] puts them in order. It reaches the cluster only
//! through a [`Host`], so nodes, the simulator and the tests run the same sequence.

pub mod act;
pub mod amend;
pub mod batch;
pub mod delete;
mod host;
pub mod retry;
mod run;
mod summary;
mod tally;

pub use host::Host;
pub use run::Control;
pub use summary::{Ownership, StepSummary, TaskSummary};
pub use tally::{Account, Skipped, Tally};
