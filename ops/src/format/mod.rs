//! What both the command and the pages print and parse.

pub mod batch_job;
pub mod conditions;
pub mod exclusions;
pub mod health;
pub mod indices;
pub mod job;
pub mod kinds;
pub mod limits;
pub mod outages;
pub mod panda;
pub mod payload;
pub mod schedule;
pub mod shares;
pub mod states;
pub mod storage;
pub mod task;
pub mod worker;

pub use moso_overview::{parse, terminal, text};
