//! The data that a shard replicates and stores: commands, the records that they change, and their effects.

pub mod blob;
pub mod class;
pub mod command;
pub mod dependencies;
pub mod dropped;
pub mod effect;
pub mod ended;
pub mod failure;
pub mod home;
pub mod job;
mod layout;
pub mod near;
pub mod notice;
pub mod origin;
pub mod plan;
pub mod ranges;
pub mod remake;
mod rest_end;
pub mod retention;
pub mod rows;
pub mod schedule;
pub mod setting;
pub mod site_needs;
mod submit;
pub mod task;
pub mod time;
pub mod workflow;
