//! `TASK:INDEX` instead of a job's ID, such as `scan:3` or `scan:3-5`.

use super::exit::Usage;
use super::input;
use super::last::{self, Named};
use anyhow::Result;
use moso_client::Client;
use moso_data::Indices;
use moso_overview::names;
use std::ops::RangeInclusive;

fn split(text: &str) -> Option<(Named, RangeInclusive<u64>)> {
    let (task, indices) = text.rsplit_once(':').filter(|(_, indices)| *indices != "last")?;
    input::task(task).ok().zip(input::ids(indices).ok())
}

/// Parses a job's ID, `last`, or `TASK:INDEX`.
pub fn parse(text: &str) -> Result<Named, String> {
    match split(text) {
        Some(_) => Ok(Named::Name(text.into())),
        None => input::id(text)
            .map(Named::from)
            .map_err(|_| "expected a job ID, `last`, or TASK:INDEX such as scan:3".into()),
    }
}

/// The jobs that a word stands for. `None`: it has another form, or is the whole name of a task. `changes`: the jobs are
/// to be acted on, so the task's name must leave no doubt.
pub async fn jobs(client: &Client, word: &Named, changes: bool) -> Result<Option<Vec<u64>>> {
    let Named::Name(text) = word else { return Ok(None) };
    let Some((task, indices)) = split(text) else { return Ok(None) };
    if !last::own(client, text).await?.is_empty() {
        return Ok(None);
    }
    let id = match if changes { task.one(client).await } else { task.to_read(client).await } {
        Err(_) if !names::named(client, "", text).await?.is_empty() => return Ok(None),
        Err(error) => {
            return Err(error.context(format!("cannot find {text:?}, taken as TASK:INDEX or TASK:FIRST-LAST")));
        }
        Ok(id) => id,
    };
    let jobs = Indices::of(client, &names::task(client, id).await?).await?.jobs(indices).await?;
    if jobs.is_empty() {
        return Err(
            names::not_found(format!("there is no job {text:?}: `moso jobs --task {id}` shows the indices")).into()
        );
    }
    Ok(Some(jobs))
}

/// Replaces `TASK:INDEX` by the ID of its job.
pub async fn resolve(client: &Client, word: Named) -> Result<Named> {
    match jobs(client, &word, false).await?.as_deref() {
        None => Ok(word),
        Some(&[job]) => Ok(job.into()),
        Some(jobs) => Err(Usage(format!("expected one job, but {} have such an index", jobs.len())).into()),
    }
}
