//! Counts of jobs.

mod classes;
mod kinds;
mod live;
