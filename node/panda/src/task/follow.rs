//! Finds the inputs of jobs that read other jobs' outputs: merge jobs, and those of some foreign tasks.

use crate::job::body::Body;
use crate::job::merge::{Finished, Unmerged};
use crate::job::spec::Role;
use crate::service::PandaService;
use moso_proto::v1::InputsRequest;
use moso_queue::Fault;
use moso_queue::records::workflow::slices::Slice;

/// What a job reads.
pub struct Read {
    /// In the order in which they finished, each with its position.
    pub jobs: Vec<(u32, Finished)>,
    pub slice: Option<Slice>,
}

impl PandaService {
    pub async fn fetch_read(&self, job_id: u64) -> Result<Read, Fault> {
        let (mut inputs, slice) = self.node.inputs(InputsRequest { job_id, skip: 0 }).await?;
        while inputs.jobs.len() < inputs.total as usize {
            let skip = inputs.jobs.len() as u32;
            inputs.jobs.append(&mut self.node.inputs(InputsRequest { job_id, skip }).await?.0.jobs);
        }
        let finished = self.specs_of(&inputs).await?;
        Ok(Read { jobs: inputs.jobs.iter().map(|job| job.index).zip(finished).collect(), slice })
    }

    /// The jobs whose outputs a merge job reads, in the order of their positions.
    pub async fn read_by(&self, job_id: u64) -> Result<Vec<Finished>, Fault> {
        let mut jobs = self.fetch_read(job_id).await?.jobs;
        jobs.sort_by_key(|(position, _)| *position);
        Ok(jobs.into_iter().map(|(_, job)| job).collect())
    }

    /// Gives the body of a merge step the streams of one job, and returns what that job reads. `None`: it is another
    /// body, or that of a task of several parts.
    pub async fn add_unmerged(&self, job_id: u64, body: &mut Body) -> Result<Option<Unmerged>, Fault> {
        match body {
            Body::Task(task) if task.role == Role::Merge && task.facts().task.is_none() => {
                let unmerged = Unmerged::of(&task.params, &self.read_by(job_id).await?);
                task.streams = unmerged.streams();
                Ok(Some(unmerged))
            }
            _ => Ok(None),
        }
    }
}
