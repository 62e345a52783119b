//! `moso logs`.

use crate::cli::exit::Usage;
use crate::cli::input;
use crate::cli::output::{Output, say};
use crate::format::job::is_web;
use anyhow::Result;
use clap::Args;
use moso_client::Client;
use moso_data::LogStore;
use std::io;

#[derive(Debug, Args)]
pub struct Logs {
    /// Job ID, or `last` for the last job that you submitted from this machine.
    #[arg(value_parser = input::id)]
    job: u64,
    /// Number of the attempt. Default: the last one.
    #[arg(long, value_name = "N")]
    attempt: Option<u32>,
}

impl Logs {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let job = super::jobs::find(client, self.job, false).await?;
        let attempt = self.attempt.unwrap_or(job.attempt);
        if attempt > job.attempt || self.attempt == Some(0) {
            return Err(Usage(format!(
                "job {} has no attempt {attempt} (attempts so far: {})",
                job.job_id, job.attempt
            ))
            .into());
        }
        let kept = job.attempts.iter().find(|kept| kept.number == attempt);
        let is_last = attempt == job.attempt && !job.output.is_empty();
        let output =
            if is_last { job.output.clone() } else { kept.map(|kept| kept.output.clone()).unwrap_or_default() };
        let url = kept.map_or("", |kept| &kept.log_url);
        if let Some(files) = super::jobs::files_of(client, &job).await {
            for (stream, file) in [("output", files.stdout), ("error", files.stderr)] {
                file.iter()
                    .for_each(|file| say(format!("the last attempt's standard {stream} goes to {}", file.display())));
            }
        }
        let stores = LogStore::of_job(client, &job).await?;
        match LogStore::open_any(&stores, &job, attempt).await {
            Ok(Some(log)) => return out.copy(io::BufReader::new(log)),
            _ if is_web(url) => say(format!("the whole log is at {}", url.escape_debug())),
            // The job may have run at a queue that keeps no logs.
            Err(error) if !output.is_empty() => say(format!(
                "showing only the end of the output, because the \
             full log cannot be read: {error}"
            )),
            Err(error) => return Err(error.into()),
            Ok(None) if attempt == job.attempt || kept.is_some() => {
                say("only the last 4 KiB of output are kept, unless the queue has a tag such as logs:file:/data/logs")
            }
            Ok(None) => {
                return Err(Usage(format!("no output is stored for attempt {attempt} of job {}", job.job_id)).into());
            }
        }
        if output.is_empty() {
            say(format!(
                "there is no output, or you do not have permission to see it: only {}, the job's group and \
                 operators may read it",
                job.owner.escape_debug()
            ));
        }
        out.raw(&output)
    }
}
