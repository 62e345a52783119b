//! The token that a provisioner gets from the cluster for its workers.

use super::folder::Folder;
use anyhow::{Context as _, Result};
use moso_client::{Client, Secret};
use std::time::{Duration, Instant};

/// The name of the token's file in the provisioner's directory.
pub const FILE: &str = "token";
/// A batch job reads the file when it starts, which may be this long after the provisioner was stopped.
const START_WITHIN_S: u32 = 3 * 86_400;
const RENEW_AFTER: Duration = Duration::from_secs(3_600);

pub struct WorkerToken {
    lifetime: Duration,
    owner: Option<String>,
    written_at: Option<Instant>,
}

impl WorkerToken {
    /// For batch jobs with this time limit.
    pub fn new(time_s: u32, owner: Option<String>) -> Self {
        WorkerToken {
            lifetime: Duration::from_secs(time_s.saturating_add(START_WITHIN_S).into()),
            owner,
            written_at: None,
        }
    }

    pub async fn request(&self, client: &Client, queues: &[String]) -> moso_client::Result<Secret> {
        match &self.owner {
            Some(owner) => client.owner_worker_token(queues.to_vec(), owner, self.lifetime).await,
            None => client.worker_token(queues.to_vec(), self.lifetime).await,
        }
    }

    pub async fn renew_if_due(&mut self, client: &Client, queues: &[String], folder: &Folder) -> Result<()> {
        if self.written_at.is_none_or(|at| at.elapsed() >= RENEW_AFTER) || !folder.path.join(FILE).exists() {
            let token = self.request(client, queues).await;
            folder.write(FILE, token.context("cannot get a token for the workers")?.reveal().as_bytes(), 0o600)?;
            self.written_at = Some(Instant::now());
        }
        Ok(())
    }
}
