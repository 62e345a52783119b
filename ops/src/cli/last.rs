//! `last` or a name instead of an id. `last` is the task that this shell submitted last.

mod shells;

use super::exit::Usage;
use super::output::say;
use anyhow::Result;
use moso_client::Client;
use moso_client::v1::{SubmitReply, TaskView};
use moso_overview::names::{self, not_found};
use std::ops::RangeInclusive;

/// What `last` is parsed as, until it is known which cluster is meant. No job has this id.
pub const LAST: u64 = u64::MAX;

/// Maximum number of tasks that a message lists.
const LISTED: usize = 5;

/// Tasks as a user names them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Named {
    Ids(RangeInclusive<u64>),
    /// A name, or a key.
    Name(String),
}

impl From<u64> for Named {
    fn from(id: u64) -> Self {
        Named::Ids(id..=id)
    }
}

impl Named {
    /// The task to look at. Of several with a name, that is the user's newest, or else anybody's.
    pub async fn to_read(&self, client: &Client) -> Result<u64> {
        let name = match self {
            Named::Ids(ids) => return task(client, *ids.start(), false),
            Named::Name(name) => name,
        };
        let mut found = own(client, name).await?;
        if found.is_empty() {
            found = names::named(client, "", name).await?;
        }
        let newest = found.first().ok_or_else(|| unknown(name))?;
        if found.len() > 1 {
            say(format!("{} tasks are named {name:?}; using the newest, {}", found.len(), newest.task_id));
        }
        Ok(newest.task_id)
    }

    /// The tasks to act on. A name must leave no doubt about which of the user's own is meant.
    pub async fn to_change(&self, client: &Client) -> Result<Vec<u64>> {
        let name = match self {
            Named::Ids(ids) => return ids.clone().map(|id| task(client, id, true)).collect(),
            Named::Name(name) => name,
        };
        let found = own(client, name).await?;
        // Each typed job is a task that is named after its kind.
        if found.len() > 1 && found[0].body_type == *name {
            say(format!("to select all jobs of this kind, use --kind {name:?}"));
        }
        let (why, found) = match found {
            found if found.len() == 1 => return Ok(vec![found[0].task_id]),
            // Submitting a task again after it failed must not make its name useless.
            found if found.len() > 1 && found[1..].iter().all(|older| older.ended_ms > 0 && !older.succeeded) => {
                say(format!("{} tasks are named {name:?}; using the newest, {}", found.len(), found[0].task_id));
                return Ok(vec![found[0].task_id]);
            }
            found if found.is_empty() => {
                (format!("none of your tasks is named {name:?}"), names::named(client, "", name).await?)
            }
            found => (format!("{} of your tasks are named {name:?}", found.len()), found),
        };
        if found.is_empty() {
            return Err(unknown(name).into());
        }
        let one = |task: &TaskView| format!("{} (owner {}, {})", task.task_id, task.owner, task.state);
        let listed: Vec<String> = found.iter().take(LISTED).map(one).collect();
        Err(Usage(format!("{why}: specify a task ID, such as {}", listed.join(", "))).into())
    }

    /// Like [`to_change`](Self::to_change), for what was parsed as a single task.
    pub async fn one(&self, client: &Client) -> Result<u64> {
        Ok(self.to_change(client).await?[0])
    }
}

pub async fn own(client: &Client, name: &str) -> Result<Vec<TaskView>> {
    let Some(user) = client.user() else { return Ok(Vec::new()) };
    Ok(names::named(client, &user, name).await?)
}

fn unknown(name: &str) -> moso_client::Error {
    not_found(format!(
        "none of the newest tasks is named {name:?}: `moso tasks --all --name TEXT` searches all of them"
    ))
}

pub fn remember(client: &Client, reply: &SubmitReply) {
    let job = reply.first_job_id + u64::from(reply.jobs.max(1)) - 1;
    if let Err(error) = shells::remember(client.addresses(), reply.task_id, job) {
        say(format!("cannot save the task ID, so `last` will not refer to this task: {error}"));
    }
}

/// `changes`: the task is to be acted on, so it must be this shell's. Otherwise another shell's will do.
fn find(client: &Client, changes: bool) -> Result<shells::Last> {
    let why = match shells::find(&client.addresses())? {
        Some((last, is_own)) if is_own || !changes => return Ok(last),
        Some((last, _)) => format!("your last task, {}, was submitted from another shell: specify its ID", last.task),
        None => "you have not submitted a task to this cluster from this machine: specify an ID".into(),
    };
    Err(Usage(why).into())
}

/// The job to look at; the last one of the task if that has several.
pub fn job(client: &Client, id: u64) -> Result<u64> {
    job_for(client, id, false)
}

/// Like [`job`]. `changes`: it is to be acted on.
pub fn job_for(client: &Client, id: u64, changes: bool) -> Result<u64> {
    if id == LAST { Ok(find(client, changes)?.job) } else { Ok(id) }
}

fn task(client: &Client, id: u64, changes: bool) -> Result<u64> {
    if id == LAST { Ok(find(client, changes)?.task) } else { Ok(id) }
}
