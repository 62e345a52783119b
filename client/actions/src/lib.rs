//! Submits, retries and kills tasks. The command, the web UI and the Python package only parse their input and call
//! this crate, so that they all behave alike.

#![warn(missing_docs)]

mod array;
mod kill;
mod options;
pub mod policy;
mod retry;

pub use array::Array;
pub use kill::Kill;
pub use moso_data::{Error, Result};
pub use options::{TaskOptions, here_by_default};
pub use retry::retry;
