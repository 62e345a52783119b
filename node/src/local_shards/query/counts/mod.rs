//! Counts of jobs.

mod classes;
mod failures;
mod jobs;
