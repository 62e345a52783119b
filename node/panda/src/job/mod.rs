//! Jobs and the parameters of tasks: pure functions, which call neither the cluster nor Rucio.

pub mod attempt;
pub mod body;
pub mod build;
pub mod check;
pub mod fields;
pub mod generate;
pub mod input;
pub mod keys;
pub mod leftovers;
pub mod merge;
pub mod needs;
pub mod params;
pub mod parent;
pub mod plan;
pub mod progress;
pub mod report;
pub mod restored;
pub mod select;
pub mod spec;
pub mod split_rule;
pub mod steps;
pub mod template;
pub mod wrapper;
