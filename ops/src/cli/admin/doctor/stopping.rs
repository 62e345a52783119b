//! `moso doctor --safe-to-stop`.

use super::{cluster, machine};
use anyhow::{Context, Result, anyhow};
use moso_client::Discovery;
use moso_node::stopping::{DELAY, check_stop};
use std::path::Path;

/// Checks the given node, or else the one that `config` describes. Returns its number.
pub async fn check(node: Option<u32>, config: &Path, login: &Discovery) -> Result<u32> {
    let (node, verdict) = match node {
        Some(node) => (node, ask_cluster(node, login).await?),
        None => {
            let config = machine::read(config)
                .context("cannot find this machine's node: use --config FILE or --safe-to-stop NODE")?;
            // The node itself needs no login.
            let verdict = match machine::probe(&config, "safe-to-stop").await {
                Ok(verdict) => verdict,
                Err(why) => ask_cluster(config.node, login)
                    .await
                    .with_context(|| format!("{why}, so the cluster must be asked"))?,
            };
            (config.node, verdict)
        }
    };
    verdict.map(|()| node).map_err(|why| anyhow!("node {node} is not safe to stop: {why}"))
}

async fn ask_cluster(node: u32, login: &Discovery) -> Result<Result<(), String>> {
    let client = cluster::connect(login).await?;
    tokio::time::sleep(DELAY).await;
    Ok(check_stop(&client.status().await?, node))
}
