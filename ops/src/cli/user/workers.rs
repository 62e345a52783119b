//! `moso workers`.

use crate::cli::output::{Output, Table};
use crate::format::text;
use crate::overview::names;
use anyhow::Result;
use clap::Args;
use moso_client::Client;
use moso_proto::v1::{WorkerList, WorkersRequest};

#[derive(Debug, Args)]
pub struct Workers {
    /// Only workers that take jobs from this queue.
    #[arg(long, default_value = "", hide_default_value = true)]
    queue: String,
    /// List at most this many workers: first those that fell silent, then the busiest.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    limit: u32,
}

impl Workers {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let list = client
            .workers(WorkersRequest { queue: names::queue(client, &self.queue).await, limit: self.limit })
            .await?;
        out.show(&list, show)?;
        match (list.present + list.silent).saturating_sub(list.workers.len() as u64) {
            0 => Ok(()),
            more => out.cut(format!("… and {more} more: raise --limit, now {}", self.limit)),
        }
    }
}

fn show(list: &WorkerList) -> String {
    if list.workers.is_empty() {
        return "no worker is connected: `moso worker --queue NAME` starts one. PanDA's pilots are not listed".into();
    }
    let mut table = Table::new(["WORKER", "STATE", "JOBS", "CORES", "MEMORY", "QUEUES", "LAST HEARD"]);
    for worker in &list.workers {
        let (offer, state) = (worker.capacity.unwrap_or_default(), if worker.silent { "silent" } else { "connected" });
        let memory = if offer.memory_mib > 0 { text::bytes(u64::from(offer.memory_mib) << 20) } else { String::new() };
        let (cores, heard) = (text::some(offer.cores.into()), text::time(worker.heard_ms));
        table.row([&worker.name, &state, &worker.jobs, &cores, &memory, &worker.queues.join(","), &heard]);
    }
    table.render()
}
