//! The checks of `--repairs`: that `moso doctor` tells the truth, and that the cluster is whole at the end.

use super::site::Site;
use crate::cluster::access::{operator_command, program, timed};
use crate::cluster::shard_table;
use anyhow::{Result, ensure};
use moso_client::Client;
use std::time::{Duration, Instant};
use tokio::process::Command;

const POLL: Duration = Duration::from_millis(500);

impl Site {
    /// Waits until the doctor fails with a line that has all of these words. Without words, until it passes.
    pub async fn await_doctor(&mut self, words: &[String]) -> Result<()> {
        let started = Instant::now();
        while self.checks_repairs {
            let found = operator_command(&self.cluster)?.arg("doctor").output().await?;
            let said = String::from_utf8_lossy(&found.stdout).to_lowercase();
            let names = said.lines().any(|line| words.iter().all(|word| line.contains(word)));
            if names && found.status.success() == words.is_empty() {
                break;
            } else if started.elapsed() > self.recovery_max {
                let wanted = if words.is_empty() { "pass".to_owned() } else { format!("report {words:?}") };
                self.problem(format!("expected `moso doctor` to {wanted}, but it printed:\n{said}"));
                break;
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Checks that no shard is changing, and that each node has exactly the replicas that the table gives it.
    pub async fn await_whole(&mut self, client: &Client) -> Result<()> {
        let started = Instant::now();
        loop {
            let (table, nodes) = (shard_table(client).await?.0, client.cluster().await?.nodes);
            let wanted = |node| table.replicas.iter().flatten().filter(|other| **other == node).count();
            let wrong = nodes
                .iter()
                .find(|node| node.replicas as usize != wanted(node.id) || !node.damaged_replicas.is_empty());
            if table.leaving.is_empty() && wrong.is_none() {
                return Ok(());
            } else if started.elapsed() > self.recovery_max {
                let (moves, node) = (client.status().await?.moves, wrong.map(|node| node.id));
                self.problem(format!(
                    "the cluster has not fully recovered: pending moves: {moves:?}; node with missing, extra or \
                     damaged replicas: {node:?}"
                ));
                return Ok(());
            }
            self.pass(POLL).await?;
        }
    }

    /// Restores a fresh backup. Then stops the nodes, and compares their replicas.
    pub async fn check_data(&mut self) -> Result<()> {
        let (scratch, node) = (tempfile::tempdir()?, program("moso-node")?);
        let (backup, restored) = (scratch.path().join("backup"), scratch.path().join("restored"));
        for verb in ["create", "verify"] {
            timed(operator_command(&self.cluster)?.args(["backup", verb]).arg(&backup)).await?;
        }
        let mut restore = Command::new(&node);
        restore.arg("restore").arg("--backup").arg(backup).arg("--data").arg(restored);
        timed(restore.arg("--config").arg(self.cluster.config(1))).await?;
        self.cluster.stop().await?;
        let found = Command::new(node)
            .arg("verify")
            .args(self.members().iter().map(|node| self.cluster.data(*node)))
            .output()
            .await?;
        let said = String::from_utf8_lossy(&found.stdout);
        ensure!(
            found.status.success(),
            "moso-node verify: {:?}",
            said.lines().filter(|line| line.contains("DAMAGED")).collect::<Vec<_>>()
        );
        Ok(())
    }
}
