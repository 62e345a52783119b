//! One function over many arguments, as one task that grows while they are read and that its key finds again.

use super::patiently;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::net::pool::new_id;
use bytes::Bytes;
use moso_proto::Code;
use moso_proto::call::is_python;
use moso_proto::v1::{ArgumentList, Call, Data, ExtendRequest, ListHead, Steps, SubmitRequest, TaskSpec, TaskView};
use prost::Message as _;
use std::ops::Range;

/// The same for all named maps, which compare their function and arguments themselves.
const COMMAND_DIGEST: u64 = 1;

/// The calls of one function, which another process can continue.
pub struct NamedMap {
    client: Client,
    spec: TaskSpec,
    function: Bytes,
    grows_to: u32,
    /// Its id, and that of its first job. `None`: it has no jobs yet.
    task: Option<(u64, u64)>,
    body: Call,
}

impl NamedMap {
    /// Finds the caller's task that has the name of `spec` as its key, or prepares one for up to `grows_to` calls. A
    /// task that is found keeps its function and its needs.
    ///
    /// # Errors
    /// [`Code::Conflict`] if that task has another type of body.
    pub async fn open(client: &Client, spec: TaskSpec, function: Bytes, grows_to: u32) -> Result<Self> {
        let found = patiently(|| client.task_with_key(&spec.owner, &spec.name)).await?;
        let body = match &found {
            Some(task) => {
                let fits = task.body_type == spec.body_type || is_python(&task.body_type) && is_python(&spec.body_type);
                Self::body_of(client, task).await?.filter(|_| fits).ok_or_else(|| {
                    conflict(format!(
                        "task {} already uses the name {:?} and cannot be resumed by this map() call: choose \
                         another name",
                        task.task_id, spec.name
                    ))
                })?
            }
            None => Call::default(),
        };
        let task = found.map(|task| (task.task_id, task.first_job_id));
        Ok(NamedMap { client: client.clone(), spec, function, grows_to, task, body })
    }

    /// Reads the body of a task's jobs. `None`: the task is not a named map.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn body_of(client: &Client, task: &TaskView) -> Result<Option<Call>> {
        if task.key.is_empty() || task.jobs == 0 {
            return Ok(None);
        }
        let job = patiently(|| client.job_with_body(task.first_job_id)).await?;
        Ok(Call::decode(job.body).ok().filter(|call| !call.list.is_empty() && call.function.is_some()))
    }

    /// The task's id. `None`: it has no jobs yet.
    pub fn task(&self) -> Option<u64> {
        self.task.map(|(task, _)| task)
    }

    /// Its jobs so far.
    pub fn jobs(&self) -> Range<u64> {
        self.task.map_or(0..0, |(_, first)| first..first + u64::from(self.body.jobs))
    }

    /// The digest that was given with the last of these jobs, and whether it was the last of all.
    pub fn digest(&self) -> (&[u8], bool) {
        (&self.body.digest, self.body.is_whole)
    }

    /// Adds a job for each of these arguments, and returns the jobs. `digest` stands for all calls so far, so that the next
    /// process can tell whether it has the same input.
    ///
    /// # Errors
    /// [`Code::Conflict`] if another process has added jobs meanwhile. An outage is waited out for 45 minutes.
    pub async fn extend(&mut self, arguments: Vec<Bytes>, digest: Bytes, is_whole: bool) -> Result<Range<u64>> {
        let (client, first, jobs) = (&self.client, self.body.jobs, arguments.len() as u32);
        let mut list = ListHead { first, previous: self.body.list.clone() }.encode_length_delimited_to_vec();
        ArgumentList { arguments }.encode(&mut list).expect("a vector grows");
        let store = async |bytes: Bytes| patiently(|| client.put_file(bytes.clone())).await.map(|file| file.name);
        let list = store(list.into()).await?;
        let function = match &self.body.function {
            Some(function) => function.clone(),
            None => Data { file: store(self.function.clone()).await?, ..Data::default() },
        };
        let files = vec![function.file.clone(), list.clone()];
        let call = Call { function: Some(function), list, jobs: first + jobs, digest, is_whole, ..Call::default() };
        let (submission_id, body) = (Bytes::copy_from_slice(&new_id()), Bytes::from(call.encode_to_vec()));
        let reply = match self.task {
            Some((task_id, _)) => {
                patiently(|| client.keep_file(&call.list, task_id)).await?;
                let request =
                    ExtendRequest { submission_id, task_id, jobs, from: first, body, ..ExtendRequest::default() };
                patiently(|| client.extend(request.clone())).await?
            }
            None => {
                let task = Some(TaskSpec { body, ..self.spec.clone() });
                let work = SubmitRequest { submission_id, task, array: jobs, ..SubmitRequest::default() };
                let (key, grows_to) = (self.spec.name.clone(), self.grows_to);
                let steps = Steps { key, files, grows_to, command_digest: COMMAND_DIGEST, ..Steps::default() };
                let task = crate::Submission::try_from(work.with_steps(steps))?;
                let reply = patiently(|| client.submit(task.clone())).await?;
                // A repeat of this very submission is answered like one of its key.
                if reply.repeated && !client.task(reply.task_id).await?.files.contains(&call.list) {
                    return Err(conflict(format!(
                        "another process has just started a map() call with the same name, {:?} (task {})",
                        self.spec.name, reply.task_id
                    )));
                }
                self.task = Some((reply.task_id, reply.first_job_id));
                reply
            }
        };
        self.body = call;
        Ok(reply.first_job_id..reply.first_job_id + u64::from(jobs))
    }
}

fn conflict(message: String) -> Error {
    Error::Refused { code: Code::Conflict, message }
}
