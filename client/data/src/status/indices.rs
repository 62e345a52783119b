//! The array indices by which users know the jobs of a task.

use crate::error::{Result, refuse};
use crate::manifest::Manifest;
use crate::parameters::{INDEX, value};
use moso_client::v1::{JobView, TaskView};
use moso_client::{Client, StagedCommand};
use moso_proto::step::Role;
use std::ops::RangeInclusive;

/// What `{index}` stands for in each job of a task: a value from its range or table, or else the job's position.
pub struct Indices {
    first_job: u64,
    jobs: u32,
    /// The manifest, if it has a column of indices.
    table: Option<Manifest>,
}

impl Indices {
    /// Opens the indices of a task.
    ///
    /// # Errors
    /// If they may be in a manifest that the caller cannot read.
    pub async fn of(client: &Client, task: &TaskView) -> Result<Indices> {
        let mut table = None;
        if StagedCommand::is_body_type(&task.body_type) && !task.steps.is_empty() {
            // The cluster hides the names of other users' files.
            if task.files.is_empty() && client.options().tls.is_some() && client.user().as_ref() != Some(&task.owner) {
                refuse!("only {} can read the array indices of task {}: specify a job ID", task.owner, task.task_id);
            }
            let has_indices =
                |manifest: &Manifest| manifest.columns().iter().any(|name| name.eq_ignore_ascii_case(INDEX));
            table = Manifest::of(client, task).await?.filter(has_indices);
        }
        Ok(Indices { first_job: task.first_job_id, jobs: task.jobs, table })
    }

    /// The index of a job. `None`: it is not part of the task's work, or the task is a single job without an index.
    ///
    /// # Errors
    /// If the manifest cannot be read.
    pub async fn of_job(&self, job: &JobView) -> Result<Option<String>> {
        if Role::named(&job.step) != Some(Role::Work) || self.jobs == 1 && self.table.is_none() {
            return Ok(None);
        }
        self.at(job.job_id.saturating_sub(self.first_job) as u32).await.map(Some)
    }

    /// The IDs of the jobs with these indices.
    ///
    /// # Errors
    /// If the manifest cannot be read.
    pub async fn jobs(&self, indices: RangeInclusive<u64>) -> Result<Vec<u64>> {
        if self.table.is_none() {
            return Ok(indices.take_while(|at| *at < self.jobs.into()).map(|at| self.first_job + at).collect());
        }
        let mut jobs = Vec::new();
        for position in 0..self.jobs {
            if self.at(position).await?.parse().is_ok_and(|index| indices.contains(&index)) {
                jobs.push(self.first_job + u64::from(position));
            }
        }
        Ok(jobs)
    }

    async fn at(&self, position: u32) -> Result<String> {
        let row = match &self.table {
            Some(table) => table.parameters(position).await?,
            None => Vec::new(),
        };
        Ok(value(&row, INDEX).map_or_else(|| position.to_string(), str::to_owned))
    }
}
