//! `moso cluster init`, `add-host`, `deploy`, `install` and `renew`: the files of a cluster's machines.

mod add_host;
mod deploy;
mod init;
mod install;
mod renew;
mod replace_host;

use crate::cli::output::Output;
use anyhow::Result;
use clap::Subcommand;
use moso_client::Discovery;

#[derive(Debug, Subcommand)]
pub enum Setup {
    /// Write the files of a new cluster: certificates, configuration and a systemd unit for each host, and tokens.
    Init(init::Init),
    /// Copy a cluster's files to its hosts by ssh, and start its nodes.
    ///
    /// To upgrade from 0.5 or earlier, install the new package on all hosts, stop all nodes, and then run this command.
    Deploy(deploy::Deploy),
    /// Install the files of a node, a worker or the web UI on this machine, as root. `deploy` does this on each host.
    Install(install::Install),
    /// Generate the files for a new node and add it to the cluster.
    AddHost(add_host::AddHost),
    /// Replace the node of a machine that has lost its disk: start a new node there, and remove the old one.
    ReplaceHost(replace_host::ReplaceHost),
    /// Renew the certificates of all nodes and of the web UI, and the tokens in the cluster's directory.
    Renew(renew::Renew),
}

impl Setup {
    pub async fn run(self, cluster: &Discovery, out: &Output) -> Result<()> {
        match self {
            Setup::Init(init) => init.run(out),
            Setup::Deploy(deploy) => deploy.run(out).await,
            Setup::Install(install) => install.run(out),
            Setup::AddHost(add) => add.run(cluster, out).await,
            Setup::ReplaceHost(replace) => replace.run(cluster, out).await,
            Setup::Renew(renew) => renew.run(out),
        }
    }
}
