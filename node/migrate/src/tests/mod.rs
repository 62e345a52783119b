//! Runs the migration against a cluster in memory.

mod fake;
mod notices;
mod uploads;
