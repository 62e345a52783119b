//! The commands for the data of a stopped node. `verify` and `dump` only read it; `recover` and `restore` write new data.
//!
//! ```text
//! folder.rs   a stopped node's folder    verify.rs  verifies folders; verify/ the log and the replicas
//! finding.rs  what is wrong              dump.rs    prints a folder; dump/ entries and records
//! recover.rs  makes a backup from the folders of surviving nodes
//! uploads.rs  adds uploads to a backup, and checks that its tasks have theirs
//! replay.rs   applies the log to a replica's state in memory
//! ```

mod dump;
mod finding;
mod folder;
pub mod recover;
mod replay;
pub mod restore;
pub mod uploads;
mod verify;

#[cfg(test)]
pub(crate) mod tests;

pub use dump::DumpOptions;
pub use finding::{Finding, Remedy, Report};

use clap::Subcommand;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

/// Commands that do not run a node.
#[derive(Debug, Subcommand)]
pub enum Offline {
    /// Check the data directories of stopped nodes. With several directories, also compare their replicas. Exits with
    /// status 0 if no problems are found.
    Verify {
        /// Data directories.
        #[arg(required = true, value_name = "DIR")]
        folders: Vec<PathBuf>,
    },
    /// Print the contents of a stopped node's data directory, one record per line.
    Dump {
        /// Data directory.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        #[command(flatten)]
        options: DumpOptions,
    },
}

impl Offline {
    /// Runs the command and prints its output.
    pub fn run(&self) -> ExitCode {
        let mut out = io::BufWriter::new(io::stdout().lock());
        let well = match self {
            Offline::Verify { folders } => verify::verify(folders, &mut out),
            Offline::Dump { folder, options } => dump::dump(folder, options, &mut out),
        };
        match well.and_then(|well| out.flush().map(|()| well)) {
            Ok(true) => ExitCode::SUCCESS,
            // The reader has closed the pipe.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
            Ok(false) => ExitCode::FAILURE,
            Err(error) => {
                eprintln!("moso-node: cannot print: {error}");
                ExitCode::FAILURE
            }
        }
    }
}
