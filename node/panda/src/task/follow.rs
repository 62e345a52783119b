//! Finds the inputs of jobs that read other jobs' outputs: merge jobs, and those of a task that follows its parent.

use crate::job::body::{Body, TaskBody};
use crate::job::compat::chain::Follower;
use crate::job::merge::{Finished, Unmerged};
use crate::job::spec::Role;
use crate::service::PandaService;
use moso_proto::Code;
use moso_proto::v1::InputsRequest;
use moso_queue::Fault;
use moso_queue::records::workflow::slices::Slice;
use serde_json::Value;

/// What a job reads.
struct Read {
    /// In the order in which they finished, each with its position.
    jobs: Vec<(u32, Finished)>,
    slice: Option<Slice>,
}

/// What a job reads of its task's parent.
pub struct ParentsInput {
    pub files: Vec<Value>,
    pub slice: Option<Slice>,
    /// The number of the parent's jobs that have written the files.
    pub outputs: u32,
}

impl PandaService {
    async fn fetch_read(&self, job_id: u64) -> Result<Read, Fault> {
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
    /// body, or that of a legacy task.
    pub async fn add_unmerged(&self, job_id: u64, body: &mut Body) -> Result<Option<Unmerged>, Fault> {
        match body {
            Body::Task(task) if task.role == Role::Merge && task.task.is_none() => {
                let unmerged = Unmerged::of(&task.params, &self.read_by(job_id).await?);
                task.streams = unmerged.streams();
                Ok(Some(unmerged))
            }
            _ => Ok(None),
        }
    }

    /// The input of a job whose task follows its parent.
    pub async fn parents_input(&self, job_id: u64, body: &TaskBody) -> Result<ParentsInput, Fault> {
        let Read { jobs, slice } = self.fetch_read(job_id).await?;
        // A node that has not yet heard of the current feature level asks in a format without slices.
        if slice.is_none() && !body.rules.is_v0_3() {
            return Err(Fault::new(
                Code::Unavailable,
                format!("the input of job {job_id} is not known yet: try again"),
            ));
        }
        let files = Follower::of(&body.params).job_files(&jobs, slice);
        let files = files.map_err(|refusal| Fault::new(Code::Invalid, refusal.message))?;
        Ok(ParentsInput { files, slice, outputs: jobs.len() as u32 })
    }

    /// Makes the body of a task that follows its parent that of one job.
    pub async fn add_parents_input(&self, job_id: u64, body: &mut TaskBody) -> Result<(), Fault> {
        let ParentsInput { files, slice, .. } = self.parents_input(job_id, body).await?;
        (body.inputs, body.slice) = (Some(files), slice);
        Ok(())
    }
}
