//! The steps through which a run takes its workload.

use super::operator::Operator;
use super::shared::Shared;
use crate::harness::cluster::access::{Access, program, timed};
use anyhow::{Context, Result};
use moso_client::Client;
use moso_local::LocalCluster;
use std::sync::Arc;
use std::time::Duration;

pub trait Load: Sized {
    /// Starts the workers, and submits the jobs that are there before the load begins.
    async fn start(
        shared: Arc<Shared>,
        cluster: &LocalCluster,
        operator: &Client,
        queues: Vec<String>,
    ) -> Result<Arc<Self>>;

    /// Submits jobs until the load ends.
    fn submit_all(self: Arc<Self>) -> impl Future<Output = ()> + Send + 'static;

    async fn go_through_incidents(&self, operator: &Operator);

    /// Returns once no further job ends, so that the history can catch up and the costs can be read.
    async fn come_to_rest(&self);

    /// Ends the jobs that are left. This is not measured.
    async fn finish(&self);
}

/// Runs the `moso` program once, as a user would.
pub async fn run_command(user: &Access, arguments: &str, patience: Duration) -> Result<()> {
    let mut command = user.command(program("moso")?);
    let ended = tokio::time::timeout(patience, timed(command.args(arguments.split(' ')))).await;
    let seconds =
        ended.context("it did not end within --patience").flatten().with_context(|| format!("`moso {arguments}`"))?;
    println!("`moso {arguments}` took {seconds:.1} s");
    Ok(())
}
