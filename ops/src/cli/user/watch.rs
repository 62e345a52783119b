//! `moso watch`: prints what ends, for programs that follow a cluster.

use crate::cli::exit::Usage;
use crate::cli::input;
use crate::cli::output::{Output, say};
use crate::format::job::to_json;
use crate::format::text;
use anyhow::{Context, Result};
use clap::Args;
use moso_client::Client;
use moso_proto::v1::{EndedList, EndedRequest};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time between two requests once everything is printed.
const PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub struct Watch {
    /// Print tasks instead of jobs.
    #[arg(long)]
    tasks: bool,
    /// Start this far in the past, such as 2h. Default: now.
    #[arg(long, value_parser = input::offset, value_name = "TIME")]
    since: Option<Duration>,
    /// File that stores the position, so that a later call continues from there.
    #[arg(long, value_name = "FILE")]
    cursor: Option<PathBuf>,
    /// Exit after printing everything that has ended so far.
    #[arg(long)]
    once: bool,
}

impl Watch {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let from_ms = text::now_ms().saturating_sub(self.since.unwrap_or_default().as_millis() as u64);
        let of = if self.tasks { "tasks " } else { "jobs " };
        let cursor = self.cursor.as_deref().map_or(Ok(String::new()), |file| read(file, of))?;
        let mut request = EndedRequest { tasks: self.tasks, from_ms, cursor, limit: 0 };
        loop {
            let EndedList { jobs, tasks, cursor } = match client.list_ended(request.clone()).await {
                Err(error) if error.is_retryable() && !self.once => {
                    say(format!("trying again: {error}"));
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                list => list?,
            };
            let jobs = jobs.iter().map(|job| to_json(job).to_string());
            let tasks = tasks.iter().map(|task| serde_json::json!(task).to_string());
            let lines: String = jobs.chain(tasks).map(|line| line + "\n").collect();
            out.raw(crate::format::terminal::json(&lines).as_bytes())?;
            if let Some(file) = self.cursor.as_deref().filter(|_| cursor != request.cursor) {
                let written = moso_fs::file::replace(file, format!("{of}{cursor}\n"), 0o666);
                written.with_context(|| file.display().to_string())?;
            }
            // A page of deleted jobs is empty too, but moves the cursor.
            if std::mem::replace(&mut request.cursor, cursor) == request.cursor {
                if self.once {
                    return Ok(());
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

fn read(file: &Path, of: &str) -> Result<String> {
    match std::fs::read_to_string(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
        text => match text.with_context(|| file.display().to_string())?.trim().strip_prefix(of) {
            Some(cursor) => Ok(cursor.to_owned()),
            None => {
                Err(Usage(format!("{} does not contain a position from which to resume watching {of}", file.display()))
                    .into())
            }
        },
    }
}
