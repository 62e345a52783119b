//! What the machine has for jobs, and how it is divided among them.

pub mod allocation;
pub mod gpus;
pub mod leftovers;
pub mod limits;
pub mod login;
pub mod scratch;
