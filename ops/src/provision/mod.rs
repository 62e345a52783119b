//! Starts workers in a batch system while there are jobs for them.
//!
//! `plan` decides, without I/O. `slurm` and `condor` talk to a batch system each, and `rounds` connects them with the
//! cluster. The batch jobs are found by their name, so a restart loses nothing.

pub mod batch;
pub mod condor;
pub mod folder;
pub mod plan;
pub mod room;
pub mod rounds;
pub mod slurm;
pub mod token;
