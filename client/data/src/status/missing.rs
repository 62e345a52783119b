//! What the result of an incomplete task lacks.

use crate::error::{Error, Result};
use crate::manifest::Manifest;
use crate::outputs::Outputs;
use crate::parameters::Row;
use crate::split::Events;
use moso_client::v1::{Positions, TaskView};
use moso_client::{Client, Code, StagedCommand};
use serde::Serialize;
use std::fmt;

/// The input that was [excluded](crate::Amendment::exclude) from a task, or from the tasks whose outputs it reads.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Missing {
    /// The task's own first.
    pub inputs: Vec<MissingInput>,
    /// There are more than were asked for.
    pub has_more: bool,
}

/// A file, or else a whole job, that has no result.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct MissingInput {
    /// The ID of the task from which it was excluded.
    pub task: u64,
    /// The ID of the excluded job.
    pub job: u64,
    /// `None`: the job reads no files, or the caller may not know them.
    pub file: Option<String>,
    /// The job's events, if the task is split by them. Other jobs may have processed other parts of the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub events: Option<Events>,
    /// The names and values of the job's parameters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parameters: Row,
}

impl fmt::Display for MissingInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.file {
            Some(file) => write!(f, "{file}")?,
            None => write!(f, "job {}", self.job)?,
        }
        self.parameters.iter().try_for_each(|(name, value)| write!(f, " {name}={value}"))?;
        self.events.map_or(Ok(()), |events| write!(f, " ({} events from event {})", events.count, events.first))
    }
}

impl Missing {
    /// Lists up to `limit` inputs. Makes no call unless the task is incomplete.
    ///
    /// # Errors
    /// If a call of the cluster fails.
    pub async fn of(client: &Client, task: &TaskView, limit: usize) -> Result<Missing> {
        let (mut inputs, mut task) = (Vec::new(), task.clone());
        while task.incomplete && inputs.len() <= limit {
            add_excluded(client, &task, limit, &mut inputs).await?;
            if task.parent == 0 {
                break;
            }
            task = client.task(task.parent).await?;
        }
        let has_more = inputs.len() > limit;
        inputs.truncate(limit);
        Ok(Missing { inputs, has_more })
    }
}

/// Stops once there are more than `limit` inputs.
async fn add_excluded(client: &Client, task: &TaskView, limit: usize, inputs: &mut Vec<MissingInput>) -> Result<()> {
    // The cluster hides the names of the uploads from those who may not read them.
    let is_readable = !task.excluded.is_empty() && StagedCommand::is_body_type(&task.body_type);
    let manifest = if is_readable { if_allowed(Manifest::of(client, task).await)?.flatten() } else { None };
    for index in task.excluded.iter().flat_map(Positions::range) {
        if inputs.len() > limit {
            break;
        }
        let job = task.first_job_id + u64::from(index);
        let mut whole = MissingInput { task: task.task_id, job, file: None, events: None, parameters: Row::new() };
        let files: Vec<String> = match &manifest {
            Some(_) if task.parent > 0 => {
                let read = if_allowed(Outputs::read_by(client, job).await)?.unwrap_or_default();
                read.files.into_iter().map(|file| file.path).collect()
            }
            Some(manifest) => {
                (whole.events, whole.parameters) = (manifest.events(index).await?, manifest.parameters(index).await?);
                manifest.job(index).await?.into_iter().map(|file| file.path).collect()
            }
            None => Vec::new(),
        };
        inputs.extend(files.is_empty().then(|| whole.clone()));
        inputs.extend(files.into_iter().map(|file| MissingInput { file: Some(file), ..whole.clone() }));
    }
    Ok(())
}

fn if_allowed<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Cluster(error)) if matches!(error.code(), Some(Code::NotFound | Code::Forbidden)) => Ok(None),
        other => other.map(Some),
    }
}
