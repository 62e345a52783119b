//! Encoding helpers, errors and limits, which all other layers use.

pub mod codec;
pub mod disk_budget;
pub mod error;
pub mod fault;
pub mod forecast;
pub mod hash;
pub mod limits;
pub(crate) mod restore;
pub mod tagged;
