//! What a dry run says about the jobs that exist now.

use crate::cli::output::Table;
use anyhow::Result;
use moso_client::Client;
use moso_proto::v1::{Consequence, PutObjectRequest};
use serde::Serialize;

/// Ends the text of every dry run.
pub const NOTHING_CHANGED: &str = "This was a dry run: nothing was changed.\n";

/// What would happen to jobs.
#[derive(Debug, Serialize)]
pub struct Consequences(Vec<Consequence>);

impl Consequences {
    pub async fn of(client: &Client, changes: Vec<PutObjectRequest>) -> Result<Self> {
        Ok(Consequences(client.dry_run(changes).await?))
    }

    pub fn render(&self) -> String {
        let said = match self.0.as_slice() {
            [] => "No existing jobs would be affected.\n".to_owned(),
            all => {
                let mut table = Table::new(["QUEUE", "JOBS", "WHICH"]);
                all.iter().for_each(|one| table.row([&one.queue, &one.jobs, &one.text]));
                table.render()
            }
        };
        format!("\n{said}{NOTHING_CHANGED}")
    }
}
