//! `last` instead of an id: the task that this user submitted last from this machine.

use super::exit::Usage;
use anyhow::Result;
use moso_client::Client;
use moso_client::local::{private_file, read_private, write_private};
use moso_client::v1::SubmitReply;
use serde::{Deserialize, Serialize};

/// What `last` is parsed as, until it is known which cluster is meant. No job has this id.
pub const LAST: u64 = u64::MAX;

#[derive(Serialize, Deserialize)]
struct Last {
    /// Addresses of the cluster, because other clusters use the same ids.
    addresses: Vec<String>,
    task: u64,
    job: u64,
}

pub fn remember(client: &Client, reply: &SubmitReply) -> Result<()> {
    let job = reply.first_job_id + u64::from(reply.jobs.max(1)) - 1;
    Ok(write_private(&private_file("last"), &Last { addresses: client.addresses(), task: reply.task_id, job })?)
}

fn find(client: &Client) -> Result<Last> {
    let known = client.addresses();
    let found = read_private(&private_file("last"))?.and_then(|text| serde_json::from_slice::<Last>(&text).ok());
    let found = found.filter(|last| last.addresses.iter().any(|address| known.contains(address)));
    found.ok_or_else(|| Usage("you have submitted nothing to this cluster from here: give an id".into()).into())
}

/// The job with this id; the last one of the task if that has several.
pub fn job(client: &Client, id: u64) -> Result<u64> {
    if id == LAST { Ok(find(client)?.job) } else { Ok(id) }
}

pub fn task(client: &Client, id: u64) -> Result<u64> {
    if id == LAST { Ok(find(client)?.task) } else { Ok(id) }
}
