//! `moso notify`: who is told when a task ends.

use crate::cli::output::{Output, Table};
use crate::cli::{input, last};
use anyhow::Result;
use clap::Args;
use moso_client::Client;
use moso_proto::v1::NotifyRequest;

#[derive(Debug, Args)]
pub struct Notify {
    /// Task ID or name, or `last` for the last task that you submitted from this shell.
    #[arg(value_parser = input::task)]
    task: last::Named,
    /// Webhooks (https://…) and email addresses to add as recipients.
    #[arg(value_name = "WHERE")]
    targets: Vec<String>,
    /// Remove all of the task's recipients.
    #[arg(long, conflicts_with = "targets")]
    stop: bool,
}

impl Notify {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let task_id = self.task.one(client).await?;
        let reply = client.notify(NotifyRequest { task_id, targets: self.targets, stop: self.stop }).await?;
        out.show(&reply, |reply| {
            let mut table = Table::new(["WHERE", "LAST TOLD", "ERROR"]);
            reply.notices.iter().for_each(|notice| table.row([&notice.target, &notice.told, &notice.error]));
            table.render()
        })
    }
}
