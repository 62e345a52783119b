//! Running a cluster: its setup, members and backups, and what machines do to it.

pub mod backup;
mod clocks;
mod config;
mod damaged_backup;
mod disk;
mod failover;
mod growth;
mod homes;
mod machine;
mod membership;
mod overload;
mod partial;
mod released;
mod repair;
mod setup;
mod upgrade;
