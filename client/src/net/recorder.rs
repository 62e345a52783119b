//! Takes the place of the cluster for the submissions of a test queue.

use bytes::Bytes;
use moso_proto::v1::{SubmitReply, SubmitRequest, TaskSpec};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The task and the body of each job. IDs count from 1.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recorder(Arc<Mutex<Vec<(TaskSpec, Bytes)>>>);

impl Recorder {
    pub fn jobs(&self) -> MutexGuard<'_, Vec<(TaskSpec, Bytes)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn record(&self, request: SubmitRequest) -> SubmitReply {
        let (mut all, task) = (self.jobs(), request.task.unwrap_or_default());
        let has_key = |other: &TaskSpec| {
            (&other.unique_key, &other.queue, &other.body_type) == (&task.unique_key, &task.queue, &task.body_type)
        };
        let holder = if task.unique_key.is_empty() { None } else { all.iter().position(|(other, _)| has_key(other)) };
        let (id, jobs) = (holder.unwrap_or(all.len()) as u64 + 1, request.array + request.jobs.len() as u32);
        if holder.is_none() {
            let bodies =
                request.jobs.into_iter().map(|job| job.body).chain((0..request.array).map(|_| task.body.clone()));
            all.extend(bodies.map(|body| (task.clone(), body)));
        }
        SubmitReply { task_id: id, first_job_id: id, jobs, repeated: false, duplicate: holder.is_some() }
    }
}
