//! `moso task extend`.

use crate::cli::output::{Output, say};
use crate::cli::{input, last};
use crate::format::text;
use anyhow::Result;
use clap::Args;
use moso_client::Client;
use moso_data::Extension;
use moso_proto::v1::SubmitReply;
use std::time::Duration;

/// The default and the minimum time between two looks for new files.
const EVERY: Duration = Duration::from_secs(5);
const EVERY_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct Extend {
    /// Task ID or name, or `last`.
    #[arg(value_parser = input::task)]
    task: last::Named,
    /// Run the command N more times.
    #[arg(long, visible_alias = "array", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    count: Option<u32>,
    /// Input files to add, as with `moso submit`; may be repeated. Files already in the task are processed again only
    /// if they have changed. Default: the files in the task's original input locations.
    #[arg(long, value_name = "FILES", conflicts_with = "count")]
    input: Vec<String>,
    /// Keep checking for new files at this interval, such as 5m, until interrupted. A file is added once it has stopped
    /// growing.
    #[arg(long, value_name = "TIME", conflicts_with = "count", value_parser = input::duration)]
    every: Option<Duration>,
    /// Keep checking for new files until TASK, the task that writes them, has ended.
    #[arg(long, value_parser = input::task, value_name = "TASK", conflicts_with = "count")]
    until: Option<last::Named>,
}

impl Extend {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let id = self.task.one(client).await?;
        let writer = match &self.until {
            Some(task) => Some(task.one(client).await?),
            None => None,
        };
        let mut extension = Extension::new(client, id).inputs(self.input);
        if let Some(jobs) = self.count {
            return show(&extension.add_jobs(jobs).await?.reply, out);
        }
        let mut all = SubmitReply { task_id: id, ..SubmitReply::default() };
        loop {
            // Asked first, so that the writer's last files are found.
            let is_last = match writer {
                Some(writer) => client.task(writer).await?.ended_ms > 0,
                None => self.every.is_none(),
            };
            let added = if is_last { extension.add_new_files().await? } else { extension.add_settled_files().await? };
            if let Some(added) = added.as_ref().filter(|added| added.changed_jobs > 0) {
                say(format!("the input files of {} have changed", text::counted(added.changed_jobs, "job")));
            }
            if let Some(added) = added.filter(|added| added.files > 0) {
                say(format!(
                    "{} ({}) in {}",
                    text::counted(added.files, "new file"),
                    text::bytes(added.bytes),
                    text::counted(added.reply.jobs, "job")
                ));
                let first_job_id = if all.jobs > 0 { all.first_job_id } else { added.reply.first_job_id };
                all = SubmitReply { first_job_id, jobs: all.jobs + added.reply.jobs, ..added.reply };
            }
            if is_last {
                return show(&all, out);
            }
            // A loop without an end reports each addition.
            if writer.is_none() && all.jobs > 0 {
                show(&all, out)?;
                all.jobs = 0;
            }
            tokio::time::sleep(self.every.unwrap_or(EVERY).max(EVERY_MIN)).await;
        }
    }
}

fn show(added: &SubmitReply, out: &Output) -> Result<()> {
    out.show(added, |added| match added.jobs {
        0 => "no new files".to_owned(),
        jobs => format!(
            "{}: {} to {}",
            text::counted(jobs, "more job"),
            added.first_job_id,
            added.first_job_id + u64::from(jobs) - 1
        ),
    })
}
