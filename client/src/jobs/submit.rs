//! Submissions. Each has an id, so that it can be repeated safely.

use crate::client::Client;
use crate::error::{Error, Result};
use crate::jobs::query::shard_of_task;
use crate::limits::SUBMISSION_SHARED_BYTES_MAX;
use crate::net::pool::new_id;
use crate::net::stubs::jobs;
use crate::net::submission_id::SubmissionId;
use bytes::Bytes;
use moso_proto::homes::{point_of_key, point_of_submission};
use moso_proto::id::named_shard;
use moso_proto::v1::{ExtendRequest, JobSpec, Needs, Plan, Steps, SubmitReply, SubmitRequest, TaskSpec};
use moso_proto::{Code, MESSAGE_BYTES_MAX};
use std::sync::Arc;
use tonic::{Request, Status};

/// A task and its jobs, ready to be submitted. It has an id, so submitting it again creates no second task while the
/// cluster remembers the id. Another process can do so too, using [`with_id`](Self::with_id).
#[derive(Clone, Debug)]
pub struct Submission {
    /// Chosen as late as possible, because it names the queue's current home. Clones share it.
    id: Arc<SubmissionId>,
    task: TaskSpec,
    jobs: Vec<JobSpec>,
    array: u32,
    plan: Option<Plan>,
    steps: Option<Box<Steps>>,
    /// A task that has started does not make this one a duplicate.
    pub(crate) unless_waiting: bool,
}

impl Submission {
    /// A task without jobs. Add some with [`jobs`](Self::jobs), [`job`](Self::job) or [`array`](Self::array).
    pub fn new(task: TaskSpec) -> Self {
        Self::sharing_id(task, Arc::default())
    }

    /// Like [`new`](Self::new), for a caller that builds the same submission again instead of keeping a clone.
    pub(crate) fn sharing_id(task: TaskSpec, id: Arc<SubmissionId>) -> Self {
        Submission { id, task, jobs: Vec::new(), array: 0, plan: None, steps: None, unless_waiting: false }
    }

    /// Adds jobs, each with its own body. They get consecutive ids in this order.
    pub fn jobs(mut self, jobs: Vec<JobSpec>) -> Self {
        self.jobs.extend(jobs);
        self
    }

    /// Adds a job with its own body.
    pub fn job(mut self, body: impl Into<Bytes>) -> Self {
        self.jobs.push(JobSpec { body: body.into(), ..JobSpec::default() });
        self
    }

    /// Makes this an array: `jobs` jobs that share the task's body.
    pub fn array(mut self, jobs: u32) -> Self {
        self.array = jobs;
        self
    }

    /// Limits how many of the jobs run at once; 0: no limit. [`Client::set_max_running`] changes the limit later.
    pub fn max_running(mut self, jobs: u32) -> Self {
        self.task.max_running = jobs;
        self
    }

    /// Sets when the jobs may run, and what follows when some fail or finish.
    ///
    /// ```
    /// # use moso_client::{Submission, v1::{Plan, TaskSpec}};
    /// // Ten jobs run first. The others are held if 30 % fail, and closed once 95 % have finished.
    /// let plan = Plan { scouts: 10, pause_permille: 300, goal_permille: 950, ..Plan::default() };
    /// let submission = Submission::new(TaskSpec::default()).array(1_000).plan(plan);
    /// ```
    pub fn plan(mut self, plan: Plan) -> Self {
        self.plan = (plan != Plan::default()).then_some(plan);
        self
    }

    /// Adds steps, files, notifications or a key. The jobs must then be an [array](Self::array).
    pub fn steps(mut self, steps: Steps) -> Self {
        self.steps = (steps != Steps::default()).then(|| Box::new(steps));
        self
    }

    /// Uses an existing id: one of [`Client::submission_id`], or 6 bytes of Unix time in ms, big endian, then 10 random
    /// bytes.
    pub fn with_id(self, id: [u8; 16]) -> Self {
        let submission = self.starting_with_id(id);
        submission.id.fix();
        submission
    }

    /// Like [`with_id`](Self::with_id) for a new ID, which may still change if its shard is full.
    pub(crate) fn starting_with_id(mut self, id: [u8; 16]) -> Self {
        self.id = Arc::new(SubmissionId::starting_with(id));
        self
    }

    /// The id. Store it to be able to repeat the submission after a restart. Once its ID has been read or set, a
    /// submission waits for its queue's home, instead of going to another shard while that one is full or unavailable.
    pub fn id(&self) -> [u8; 16] {
        self.id.fix()
    }

    /// Estimated size of the request, at most a tenth too low.
    fn bytes(&self) -> usize {
        const EACH: usize = 64;
        let tags = |needs: &Option<Needs>| {
            needs.as_ref().map_or(0, |n| n.resource_type.len() + n.tags.iter().map(|tag| tag.len() + 4).sum::<usize>())
        };
        let job = |job: &JobSpec| job.body.len() + tags(&job.needs) + 5 * job.depends_on.len() + EACH;
        let task = &self.task;
        let texts = [&task.name, &task.queue, &task.owner, &task.group, &task.share, &task.label, &task.body_type];
        let texts: usize = texts.into_iter().chain([&task.campaign, &task.processing_type]).map(String::len).sum();
        let trace = task.trace_context.as_ref().map_or(0, |trace| trace.traceparent.len() + trace.tracestate.len());
        let texts = texts + task.unique_key.len() + trace;
        self.jobs.iter().map(job).sum::<usize>() + texts + tags(&task.needs) + task.body.len() + 4 * EACH
    }

    /// Each attempt fills in the ID, as does each period of a schedule.
    pub(crate) fn into_request(self) -> Result<SubmitRequest> {
        if self.steps.is_none() && self.jobs.is_empty() == (self.array == 0) {
            return Err(Error::invalid(
                "a submission must contain either a list of jobs or a non-empty job array, but not both",
            ));
        }
        let bytes: usize = self.jobs.iter().map(|job| job.body.len()).sum();
        if bytes + self.task.body.len() > MESSAGE_BYTES_MAX {
            return Err(Error::Refused {
                code: Code::TooLarge,
                message: format!("the submission is {bytes} bytes, but must be less than {MESSAGE_BYTES_MAX} bytes"),
            });
        }
        let Submission { task, jobs, array, plan, steps, unless_waiting, .. } = self;
        Ok(SubmitRequest { submission_id: Bytes::new(), task: Some(task), jobs, array, plan, steps, unless_waiting })
    }
}

impl TryFrom<SubmitRequest> for Submission {
    type Error = Error;

    /// A request without an ID gets one.
    fn try_from(request: SubmitRequest) -> Result<Self> {
        let SubmitRequest { submission_id, task, jobs, array, plan, steps, unless_waiting } = request;
        let submission = Submission { jobs, array, plan, unless_waiting, ..Submission::new(task.unwrap_or_default()) }
            .steps(*steps.unwrap_or_default());
        match submission_id[..].try_into() {
            Ok(id) => Ok(submission.with_id(id)),
            Err(_) if submission_id.is_empty() => Ok(submission),
            Err(_) => Err(Error::invalid(format!("submission_id must be 16 bytes long, not {}", submission_id.len()))),
        }
    }
}

/// The refusal of an attempt says nothing about an earlier one that got no answer.
fn with_doubt(error: Error, id: &SubmissionId) -> Error {
    match error {
        // The earlier attempt was refused in the same way, if it arrived.
        Error::Refused { code: Code::Invalid | Code::Conflict, .. } => error,
        Error::Refused { code, message } if id.may_be_stored() => Error::Refused {
            code: if code == Code::SubmissionExpired { Code::OutcomeUnknown } else { code },
            message: format!("{message} (an earlier attempt got no answer, so its jobs may exist)"),
        },
        error => error,
    }
}

impl Client {
    /// A new id for [`Submission::with_id`].
    pub fn submission_id(&self) -> [u8; 16] {
        new_id()
    }

    /// Submits a task with its jobs. When this returns, a majority of the shard's replicas has recorded all of them.
    ///
    /// If a live task has the same [`unique_key`](TaskSpec::unique_key), nothing is created. The reply then describes
    /// that task, and has [`duplicate`](SubmitReply::duplicate) set.
    ///
    /// # Errors
    /// See [`Error`]. After [`Error::Unavailable`] or [`Error::Unreachable`] the task may or may not exist. It is safe
    /// to submit a clone of the same submission, which returns the first task's id. Once the cluster has forgotten the
    /// submission's ID, the error is [`Code::OutcomeUnknown`].
    pub fn submit(&self, submission: Submission) -> impl Future<Output = Result<SubmitReply>> + Send + use<'_> {
        // A future is copied whenever it is passed on, so it must not contain the request itself.
        let (id, bytes, request) = (submission.id.clone(), submission.bytes(), submission.into_request().map(Box::new));
        async move {
            let request = request?;
            if let Some(recorder) = self.recorder() {
                return Ok(recorder.record(*request));
            }
            self.refresh_if_idle().await;
            self.send_submission(&request, bytes, &id).await.map_err(|error| with_doubt(error, &id))
        }
    }

    async fn send_submission(&self, request: &SubmitRequest, bytes: usize, id: &SubmissionId) -> Result<SubmitReply> {
        let pool = self.pool();
        let shard = match request.task.as_ref() {
            // The node finds the shard of a task with steps, which may depend on its key or its parent.
            Some(task) if request.steps.is_none() && task.unique_key.is_empty() => {
                let id = id.current(pool, &task.queue);
                named_shard(&id).map(|shard| shard.0).or_else(|| pool.home(point_of_submission(&task.queue, &id)))
            }
            Some(task) if request.steps.is_none() => {
                // The key chooses the shard, so the ID never has to change.
                id.fix();
                pool.home(point_of_key(&task.queue, &task.unique_key))
            }
            _ => None,
        };
        pool.note_submission(request.jobs.len() as u64 + u64::from(request.array), self.submissions().homes_epoch());
        let begin = |request: &SubmitRequest| id.begin(pool, request.task.as_ref().map_or("", |task| &task.queue));
        // The limits on the lists of plans and steps would apply to a shared frame as a whole. The call is boxed, because
        // every small submission would otherwise carry its size.
        if bytes > SUBMISSION_SHARED_BYTES_MAX || request.plan.is_some() || request.steps.is_some() {
            let submit = |node, mut call: Request<SubmitRequest>| async move {
                call.get_mut().submission_id = begin(call.get_ref());
                let reply =
                    jobs(&node).submit(call).await.inspect(|reply| self.submissions().note_epoch(reply.metadata()));
                reply.inspect_err(|status| self.submission_failed(id, status))
            };
            return Box::pin(self.call(shard, request.clone(), submit)).await;
        }
        let deadline = self.options().call_deadline;
        let submit = |node| async move {
            let mut asked = Box::new(request.clone());
            asked.submission_id = begin(request);
            let reply = self.submissions().submit(&node, (asked, bytes), deadline).await;
            reply.inspect_err(|status| self.submission_failed(id, status))
        };
        self.with_retries(deadline, shard, submit).await
    }

    /// Records a failed attempt. The shard may have filled up, so the next attempt needs a recent table of homes.
    pub(crate) fn submission_failed(&self, id: &SubmissionId, status: &Status) {
        id.failed(status);
        self.refresh_when_due(None);
    }

    /// Adds jobs to an array, also after its end: they share its body, and their numbers go on. Without a submission
    /// id, the request gets one, so a call that is repeated because its answer was lost adds nothing twice.
    ///
    /// # Errors
    /// The same as [`submit`](Self::submit).
    pub async fn extend(&self, mut request: ExtendRequest) -> Result<SubmitReply> {
        if request.submission_id.is_empty() {
            request.submission_id = Bytes::copy_from_slice(&new_id());
        }
        let shard = shard_of_task(request.task_id);
        let attempts = &SubmissionId::default();
        let extend = |node, call| async move {
            attempts.note_attempt();
            jobs(&node).extend(call).await.inspect_err(|status| attempts.failed(status))
        };
        self.call(shard, request, extend).await.map_err(|error| with_doubt(error, attempts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_its_time_then_random() {
        let (a, b) = (new_id(), new_id());
        assert_ne!(a[6..], b[6..]);
        let ms = |id: &[u8; 16]| {
            let mut bytes = [0; 8];
            bytes[2..].copy_from_slice(&id[..6]);
            u64::from_be_bytes(bytes)
        };
        assert!(ms(&a) <= ms(&b));
        assert!(ms(&a) > 1_600_000_000_000);
    }

    #[test]
    fn either_jobs_or_an_array() {
        let task = TaskSpec::default;
        assert!(Submission::new(task()).into_request().is_err());
        assert!(Submission::new(task()).job("x").array(2).into_request().is_err());
        let submission = Submission::new(task()).job("x").job("y");
        assert_eq!(submission.id(), submission.clone().id());
        let request = submission.into_request().unwrap();
        assert_eq!((request.jobs.len(), request.array), (2, 0));
        assert_eq!(Submission::new(task()).array(5).into_request().unwrap().array, 5);
    }

    #[test]
    fn too_large_is_refused_before_it_is_sent() {
        let body = Bytes::from(vec![0; MESSAGE_BYTES_MAX / 2 + 1]);
        let result = Submission::new(TaskSpec::default()).job(body.clone()).job(body).into_request();
        assert_eq!(result.unwrap_err().code(), Some(Code::TooLarge));
    }
}
