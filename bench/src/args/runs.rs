//! Options of the commands that deal with earlier runs.

use clap::Args;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct Merge {
    /// Reports that were written with --json
    #[arg(required = true, value_name = "REPORT")]
    pub reports: Vec<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct Cleanup {
    /// Runs to remove, such as bench-1f0c93ab; without any, the runs are only listed
    #[arg(value_name = "RUN")]
    pub runs: Vec<String>,
}
