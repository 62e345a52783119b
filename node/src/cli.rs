//! The command line of `moso-node`: runs a node, or works on the folder of a stopped one.

use crate::config::{Cli, Config};
use crate::data_tools::{Offline, restore};
use clap::{Args, Parser, Subcommand};
use moso_base::error::Result;
use std::path::PathBuf;

/// One node of a moso cluster.
#[derive(Debug, Parser)]
#[command(name = "moso-node", version, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct MosoNode {
    #[command(flatten)]
    pub node: Cli,
    /// Instead of running a node.
    #[command(subcommand)]
    pub command: Option<Command>,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    Restore(Restore),
    Recover(crate::data_tools::recover::Recover),
    #[command(flatten)]
    Offline(Offline),
}

/// Create this node's data directory from a backup.
///
/// The directory must be empty or missing.
/// Run this on every node of a new cluster, with the same backup, before you start any of them. The new cluster
/// may differ from the original in its name, nodes, addresses and replicas, but `shards` must have the value that the
/// original was created with.
#[derive(Debug, Args)]
pub struct Restore {
    /// Backup directory, as created by `moso backup create`.
    #[arg(long, value_name = "DIR")]
    pub backup: PathBuf,
    #[command(flatten)]
    node: Cli,
}

impl Restore {
    /// Restores the backup and prints what was restored.
    pub fn run(&self) -> Result<()> {
        let config = Config::read(&self.node, std::env::vars())?;
        let restored = restore::restore(&config, &self.backup)?;
        println!(
            "node {} of cluster {:?}: {} shards of backup {} (cluster {:?}) restored into {}; {} live jobs, {} \
             ended jobs",
            config.node,
            config.cluster,
            restored.shards,
            self.backup.display(),
            restored.from,
            config.data.display(),
            restored.live_jobs,
            restored.ended_jobs
        );
        restored.missing.iter().for_each(|missing| eprintln!("warning: {missing}"));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_can_be_looked_at_without_a_configuration() {
        let parse = |args: &[&str]| MosoNode::try_parse_from(["moso-node"].iter().chain(args));
        assert!(parse(&["verify", "/a", "/b"]).unwrap().command.is_some());
        assert!(parse(&["dump", "/a", "--shard", "3", "--log", "--from", "5", "--json"]).unwrap().command.is_some());
        assert!(parse(&["restore", "--backup", "/b", "--config", "f", "--node", "2"]).unwrap().command.is_some());
        assert!(parse(&["restore", "--config", "f"]).is_err() && parse(&["restore", "--backup", "/b"]).is_err());
        assert!(parse(&["verify"]).is_err() && parse(&[]).is_err());
        assert!(parse(&["--config", "f", "verify", "/a"]).is_err());
    }
}
