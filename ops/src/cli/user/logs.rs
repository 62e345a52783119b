//! `moso logs`.

use crate::cli::exit::Usage;
use crate::cli::output::Output;
use crate::cli::{input, last};
use anyhow::Result;
use clap::Args;
use moso_client::Client;
use moso_data::LogStore;
use std::io;

#[derive(Debug, Args)]
pub struct Logs {
    /// Job id, or `last`: the last job of the task that you submitted last from here.
    #[arg(value_parser = input::id)]
    job: u64,
    /// Number of the attempt. Default: the last one.
    #[arg(long, value_name = "N")]
    attempt: Option<u32>,
}

impl Logs {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let job = client.job(last::job(client, self.job)?).await?;
        let attempt = self.attempt.unwrap_or(job.attempt);
        let stores = LogStore::of_job(client, &job).await?;
        let log = match LogStore::open_any(&stores, &job, attempt).await {
            // The job may have run at a queue that keeps no logs.
            Err(error) if attempt == job.attempt && !job.output.is_empty() => {
                eprintln!("moso: this is only the end of the output: {error}");
                return out.raw(&job.output);
            }
            log => log?,
        };
        match log {
            Some(mut log) => {
                io::copy(&mut log, &mut io::stdout().lock())?;
                Ok(())
            }
            None if attempt == job.attempt => {
                eprintln!(
                    "moso: only the end of the output is kept, unless the queue has a tag such as logs:file:/data/logs"
                );
                out.raw(&job.output)
            }
            None => Err(Usage(format!("queue {} keeps no logs of earlier attempts", job.queue)).into()),
        }
    }
}
