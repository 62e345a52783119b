//! What both the command and the pages print and parse.

pub mod batch_job;
pub mod conditions;
pub mod exclusions;
pub mod health;
pub mod job;
pub mod limits;
pub mod parse;
pub mod shares;
pub mod states;
pub mod task;
pub mod terminal;
pub mod text;
pub mod worker;
