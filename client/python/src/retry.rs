//! Retries a task with the keywords of `Task.retry`.

use crate::error::{Failure, Result};
use crate::spec::{Table, parsed};
use moso_client::Client;
use moso_client::v1::{ActRequest, Needs, Retry, Selector, act_request::Action};
use moso_data::Amendment;
use moso_overview::parse;
use moso_proto::step::Role;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Changes {
    argv: Option<Vec<String>>,
    parameters: Option<Table>,
    env: BTreeMap<String, String>,
    cwd: Option<String>,
    here: bool,
    send: Vec<PathBuf>,
    cores: u32,
    memory: Option<String>,
    disk: Option<String>,
    wall_time: Option<String>,
    files_per_job: Option<u32>,
    exclude: Vec<String>,
    exclude_failed: bool,
    include_excluded: bool,
}

impl Changes {
    fn amendment(self) -> Result<Option<Amendment>> {
        let mut amendment = Amendment::default().here(self.here).needs(Needs {
            cores: self.cores,
            memory_mib: parsed("memory", self.memory.as_deref(), parse::mebibytes)?,
            disk_mib: parsed("disk", self.disk.as_deref(), parse::mebibytes)?,
            wall_time_s: parsed("wall_time", self.wall_time.as_deref(), parse::seconds)?,
            ..Needs::default()
        });
        if let Some(argv) = self.argv {
            amendment = amendment.command(Role::Work, argv);
        }
        if let Some(table) = self.parameters {
            amendment = amendment.parameters(table.read()?);
        }
        if let Some(cwd) = self.cwd {
            amendment = amendment.cwd(parsed("cwd", Some(&cwd), parse::directory)?);
        }
        amendment = self.env.into_iter().fold(amendment, |amendment, (name, value)| amendment.env(name, value));
        amendment = amendment.exclude_failed(self.exclude_failed).include_excluded(self.include_excluded);
        amendment = self.files_per_job.into_iter().fold(amendment, Amendment::files_per_job);
        amendment = self.exclude.into_iter().fold(amendment, Amendment::exclude);
        amendment = self.send.into_iter().fold(amendment, Amendment::send);
        Ok((amendment != Amendment::default()).then_some(amendment))
    }
}

/// Retries these jobs, or the whole task if none are given. Returns how many jobs run again, and whether an
/// interruption may have made that count too low.
pub async fn retry(client: &Client, id: u64, jobs: Vec<u64>, finished: bool, changes: &str) -> Result<(u64, bool)> {
    let amendment = serde_json::from_str::<Changes>(changes)?.amendment()?;
    if amendment.is_some() && !jobs.is_empty() {
        return Err(Failure::Invalid("a change applies to the whole task, so it cannot be combined with jobs".into()));
    }
    let tasks = Vec::from_iter(jobs.is_empty().then_some(id));
    let (selector, action) =
        (Selector { tasks, jobs, ..Selector::default() }, Action::Retry(Retry { attempts: 0, finished }));
    let reply = moso_actions::retry(client, ActRequest::new(selector, action), amendment, drop).await?;
    match reply.refused.first().filter(|_| reply.changed == 0 && !reply.interrupted) {
        Some(refusal) => Err(Failure::Other(format!("no job of task {id} can be retried: {}", refusal.reason))),
        None => Ok((reply.changed, reply.interrupted)),
    }
}
