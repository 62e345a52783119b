//! Jobs and tasks: what they require, their states, their results and their history.

pub mod body_type;
pub mod call;
pub mod counts;
pub mod history;
pub mod output;
#[cfg(feature = "messages")]
mod positions;
pub mod progress;
#[cfg(feature = "messages")]
pub mod reason;
#[cfg(feature = "messages")]
mod requests;
pub mod requirements;
#[cfg(feature = "messages")]
mod resources;
pub mod result;
pub mod rules;
#[cfg(feature = "messages")]
mod sizes;
pub mod split;
pub mod stage;
pub mod state;
pub mod step;
#[cfg(feature = "messages")]
mod trace;
