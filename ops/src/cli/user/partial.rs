//! The option `--partial` of lists.

use crate::cli::output::say;
use anyhow::Result;
use moso_client::Client;

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Partial {
    /// If some shards have no leader, show results from the other shards instead of failing, and report which are
    /// missing.
    #[arg(long)]
    partial: bool,
}

impl Partial {
    pub fn is_set(self) -> bool {
        self.partial
    }

    pub async fn run(self, client: &Client, list: impl AsyncFnOnce(&Client) -> Result<()>) -> Result<()> {
        let client = if self.partial { &client.with_partial_lists() } else { client };
        let listed = list(client).await;
        let missing: Vec<String> = client.missing_shards().iter().map(u16::to_string).collect();
        if !missing.is_empty() {
            say(format!("the list is incomplete, because these shards have no leader: {}", missing.join(", ")));
        }
        listed
    }
}
