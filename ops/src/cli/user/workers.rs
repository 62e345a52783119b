//! `moso workers`.

use crate::cli::exit::Usage;
use crate::cli::output::{Output, Table};
use crate::format::{text, worker};
use anyhow::Result;
use clap::{Args, Subcommand};
use moso_client::Client;
use moso_overview::names;
use moso_proto::v1::{WorkerList, WorkersRequest};

#[derive(Debug, Args)]
pub struct Workers {
    #[command(subcommand)]
    command: Option<Command>,
    /// Only workers that take jobs from this queue.
    #[arg(long, default_value = "", hide_default_value = true)]
    queue: String,
    /// List at most this many workers: unresponsive ones first, then the busiest.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    limit: u32,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Tell a worker to stop taking jobs and to exit once its running jobs have ended.
    Drain {
        /// Worker name, or a machine name to select all workers on that machine.
        name: String,
    },
    /// Stop a worker now. Its jobs are requeued without using up an attempt.
    Stop {
        /// Worker name, or a machine name to select all workers on that machine.
        name: String,
    },
}

impl Command {
    async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let (names, what) = match self {
            Command::Drain { name } => {
                (client.drain_workers(&name).await?, "will exit once its running jobs have ended")
            }
            Command::Stop { name } => (client.stop_workers(&name).await?, "will requeue its jobs and exit"),
        };
        out.show(&serde_json::json!({ "workers": names }), |_| {
            names.iter().map(|name| format!("{name} {what}")).collect::<Vec<_>>().join("\n")
        })
    }
}

impl Workers {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        match self.command {
            Some(_) if !self.queue.is_empty() => {
                return Err(Usage("--queue only applies when listing workers".into()).into());
            }
            Some(command) => return command.run(client, out).await,
            None => {}
        }
        let list = client
            .workers(WorkersRequest { queue: names::queue(client, &self.queue).await, limit: self.limit })
            .await?;
        out.show(&list, show)?;
        match (list.present + list.silent).saturating_sub(list.workers.len() as u64) {
            0 => Ok(()),
            more => out.cut(format!("… and {more} more: raise --limit (currently {})", self.limit)),
        }
    }
}

fn show(list: &WorkerList) -> String {
    if list.workers.is_empty() {
        return "no worker is connected (PanDA pilots are not listed); start one with `moso worker --queue NAME`"
            .into();
    }
    let mut table =
        Table::new(["WORKER", "STATE", "JOBS", "OFFERS", "FREE", "TIME LEFT", "BATCH JOB", "QUEUES", "LAST HEARD"]);
    for one in &list.workers {
        let [offer, free, left, batch_job] =
            [worker::offer, worker::free, worker::time_left, worker::batch_job].map(|show| show(one));
        let (queues, heard) = (one.queues.join(","), text::time(one.heard_ms));
        table.row([&one.name, &worker::state(one), &one.jobs, &offer, &free, &left, &batch_job, &queues, &heard]);
    }
    table.without_empty("TIME LEFT").without_empty("BATCH JOB").render()
}
