//! Submits calls as the jobs of plain tasks.

use super::patiently;
use crate::client::Client;
use crate::error::Result;
use crate::jobs::query::shard_of_task;
use crate::jobs::submit::Submission;
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_proto::v1::{Call, Data, JobSpec, TaskSpec};
use prost::Message as _;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::time::{Duration, Instant};

/// A function up to this size is in the body of each job, bytes. It is mostly a name, and a file would delay each submission.
const FUNCTION_INLINE_BYTES: usize = 512;
/// So is a function up to this size that is called only once, because a file costs more.
const FUNCTION_ONCE_BYTES: usize = 4 << 10;
/// Maximum size of arguments in a body, bytes: half of what a cluster allows by default.
const ARGUMENTS_INLINE_BYTES: usize = 32 << 10;
/// Limits of one task, below those of a submission.
const TASK_JOBS_MAX: usize = 10_000;
const TASK_BYTES_MAX: usize = 2 << 20;
/// Files of functions. Large arguments add at most 64.
const TASK_FUNCTIONS_MAX: usize = 128;
/// Maximum number of functions that are remembered.
const FUNCTIONS_MAX: usize = 10_000;
/// After this time a function is stored again, because the cluster deletes files after some days.
const FUNCTION_AGE_MAX: Duration = Duration::from_secs(3_600);
/// Number of files that are sent at once. A node takes eight large ones from all its clients.
const UPLOADS: usize = 4;

/// Submits calls of functions, which it sends only once. Its tasks stay in one shard while that is a home, so that one
/// call can wait for all.
pub struct Calls {
    client: Client,
    task: TaskSpec,
    shard: Option<u16>,
    /// By digest: its file, and when that was stored. `None`: it has been called once.
    functions: HashMap<Vec<u8>, Option<(String, Instant)>>,
}

/// A task with some of the calls.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Sent {
    /// The task's id.
    pub task: u64,
    /// Its jobs, in the order of the calls.
    pub jobs: Range<u64>,
    /// Jobs whose arguments are in a file, with its name. [Delete](Client::delete_file) it once it is of no more use.
    pub files: Vec<(u64, String)>,
}

impl Calls {
    /// For tasks like this one, whose body type tells workers the language.
    pub fn new(client: &Client, task: TaskSpec) -> Self {
        Calls { client: client.clone(), task, shard: None, functions: HashMap::new() }
    }

    /// Submits a task with the first of these functions and their arguments: as many as fit, and at least one.
    ///
    /// # Errors
    /// See [`Error`](crate::Error). An outage is waited out for 45 minutes.
    pub async fn submit(&mut self, name: &str, calls: &[(Bytes, Bytes)]) -> Result<Sent> {
        // The cluster keeps a file for several tasks only if they are in one shard.
        if self.shard.is_some_and(|shard| !self.client.pool().is_home(&self.task.queue, shard)) {
            self.functions.clear();
        }
        let mut names = BTreeSet::new();
        let (mut bodies, mut bytes, mut last) = (Vec::new(), 0, None::<(&Bytes, Data)>);
        for (at, (function, arguments)) in calls.iter().enumerate().take(TASK_JOBS_MAX) {
            let data = match last.filter(|(before, _)| is_same(before, function)) {
                Some((_, data)) => data,
                None => {
                    self.function(function, calls.get(at + 1).is_some_and(|(next, _)| is_same(next, function))).await?
                }
            };
            bytes += data.encoded_len() + arguments.len().min(ARGUMENTS_INLINE_BYTES) + 16;
            if bytes > TASK_BYTES_MAX || names.len() == TASK_FUNCTIONS_MAX {
                break;
            }
            if !data.file.is_empty() && !names.contains(&data.file) {
                names.insert(data.file.clone());
            }
            bodies.push(Call { function: Some(data.clone()), arguments: Some(inline(arguments)), ..Call::default() });
            last = Some((function, data));
        }
        let files = self.store_arguments(&mut bodies).await?;
        let jobs = bodies.iter().map(|call| JobSpec { body: call.encode_to_vec().into(), ..JobSpec::default() });
        let names = names.into_iter().chain(files.iter().map(|(_, name)| name.clone())).collect();
        let task = TaskSpec { name: name.to_owned(), files: names, ..self.task.clone() };
        let submission = Submission::new(task).jobs(jobs.collect());
        let submission = submission.starting_with_id(self.client.pool().submission_id(&self.task.queue, self.shard));
        let reply = patiently(|| self.client.submit(submission.clone())).await?;
        self.shard = shard_of_task(reply.task_id);
        let files = files.into_iter().map(|(at, name)| (reply.first_job_id + at as u64, name)).collect();
        Ok(Sent { task: reply.task_id, jobs: reply.first_job_id..reply.first_job_id + u64::from(reply.jobs), files })
    }

    async fn function(&mut self, function: &Bytes, is_repeated: bool) -> Result<Data> {
        if function.len() <= FUNCTION_INLINE_BYTES {
            return Ok(inline(function));
        } else if self.functions.len() >= FUNCTIONS_MAX {
            self.functions.clear();
        }
        let key = digest(&SHA256, function).as_ref().to_vec();
        let file = match self.functions.get(&key) {
            Some(Some((file, stored))) if stored.elapsed() < FUNCTION_AGE_MAX => file.clone(),
            None if !is_repeated && function.len() <= FUNCTION_ONCE_BYTES => {
                self.functions.insert(key, None);
                return Ok(inline(function));
            }
            _ => {
                let file = patiently(|| self.client.put_file(function.clone())).await?.name;
                self.functions.insert(key, Some((file.clone(), Instant::now())));
                file
            }
        };
        Ok(Data { file, ..Data::default() })
    }

    /// Moves large arguments into files, and returns the positions of these calls with the files' names.
    async fn store_arguments(&self, calls: &mut [Call]) -> Result<Vec<(usize, String)>> {
        let all = calls.iter().enumerate().filter_map(|(at, call)| Some((at, call.arguments.as_ref()?.bytes.clone())));
        let large: Vec<(usize, Bytes)> = all.filter(|(_, bytes)| bytes.len() > ARGUMENTS_INLINE_BYTES).collect();
        let store = |(at, bytes): (usize, Bytes)| async move {
            patiently(|| self.client.put_file(bytes.clone())).await.map(|file| (at, file.name))
        };
        let files: Vec<(usize, String)> = stream::iter(large).map(store).buffered(UPLOADS).try_collect().await?;
        for (at, file) in &files {
            calls[*at].arguments = Some(Data { file: file.clone(), ..Data::default() });
        }
        Ok(files)
    }
}

fn inline(bytes: &Bytes) -> Data {
    Data { bytes: bytes.clone(), ..Data::default() }
}

/// Without a look at the bytes, if both are the same memory.
fn is_same(one: &Bytes, other: &Bytes) -> bool {
    std::ptr::eq(&one[..], &other[..]) || one == other
}
