//! The nodes' replies, cached for a moment, so that many readers cost them no more than one.

use super::Visit;
use crate::format::panda;
use crate::format::payload::Payload;
use moso_client::schedules::ScheduleInfo;
use moso_client::{Client, Error};
use moso_data::{JobFiles, Missing};
use moso_overview::names;
use moso_overview::progress::Progress;
use moso_overview::waits::{self, Wait};
use moso_proto::health::Status;
use moso_proto::v1::{
    CountRequest, DatasetFile, DatasetList, ErrorPair, Explanation, JobList, JobView, ListRequest, LiveCount,
    OutputChunk, OutputRequest, Selector, TaskList, TaskView, WorkerList, WorkersRequest,
};
use moso_proto::v1::{FailureGroups, Selection, SelectionPage};
use moso_proto::view::Cluster;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::collections::{BTreeSet, HashMap};
use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Maximum age of a reply, unless ten times the time that it took is longer.
const FRESH: Duration = Duration::from_millis(1_500);
/// Maximum ages of replies that seldom change, and of those that never do.
const STEADY: Duration = Duration::from_secs(5);
const FIXED: Duration = Duration::from_secs(60);
/// Maximum age of the output of a running job.
const LIVE: Duration = Duration::from_millis(500);
const PAUSE: u32 = 10;

/// A reply, and until when it is fresh. Concurrent readers wait for the same reply.
type Slot = Arc<tokio::sync::Mutex<Option<(Instant, Box<dyn Any + Send + Sync>)>>>;

/// The names of some tasks.
#[derive(Clone, Default)]
pub struct TaskNames(HashMap<u64, String>);

impl TaskNames {
    /// The task's number if it has no name, or is forgotten.
    pub fn of(&self, task: &u64) -> String {
        self.0.get(task).cloned().unwrap_or_else(|| task.to_string())
    }

    pub fn of_number(&self, text: &str) -> Option<&String> {
        self.0.get(&text.parse().ok()?)
    }
}

pub struct ReplyCache {
    /// The server's own client, used only for data that every user may read.
    client: Client,
    cluster_name: String,
    known: Mutex<HashMap<String, Slot>>,
}

impl ReplyCache {
    pub fn new(client: Client, cluster_name: String) -> Self {
        ReplyCache { client, cluster_name, known: Mutex::default() }
    }

    pub fn cluster_name(&self) -> String {
        self.cluster_name.clone()
    }

    /// Empties the cache, so that the next page shows a change.
    pub fn forget(&self) {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    fn slot(&self, question: String) -> Slot {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let is_fresh =
            |slot: &Slot| slot.try_lock().map_or(true, |slot| slot.as_ref().is_some_and(|(end, _)| *end > now));
        known.retain(|_, slot| Arc::strong_count(slot) > 1 || is_fresh(slot));
        known.entry(question).or_default().clone()
    }

    async fn get<T, E>(&self, question: impl Debug, answer: impl Future<Output = Result<T, E>>) -> Result<T, E>
    where
        T: Clone + Send + Sync + 'static,
    {
        self.get_for(FRESH, question, answer).await
    }

    async fn get_for<T, E>(
        &self,
        fresh: Duration,
        question: impl Debug,
        answer: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E>
    where
        T: Clone + Send + Sync + 'static,
    {
        let slot = self.slot(format!("{question:?}"));
        let mut slot = slot.lock().await;
        let now = Instant::now();
        if let Some((end, answer)) = &*slot
            && *end > now
            && let Some(answer) = answer.downcast_ref::<T>()
        {
            return Ok(answer.clone());
        }
        let answer = answer.await?;
        *slot = Some((Instant::now() + fresh.max(now.elapsed() * PAUSE), Box::new(answer.clone())));
        Ok(answer)
    }
}

/// Data that every user may read.
impl Visit<'_> {
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        Ok(self.status().await?.cluster)
    }

    pub async fn status(&self) -> Result<Status, Error> {
        self.replies.get("cluster", self.replies.client.status()).await
    }

    pub async fn newest_tasks(
        &self,
        selection: impl Into<Selection>,
        limit: u32,
    ) -> Result<(Vec<TaskView>, bool), Error> {
        let selection = selection.into();
        let question = ("tasks", selection.clone(), limit);
        let (tasks, more) =
            self.replies.get(question, self.replies.client.newest_selected_tasks(selection, limit)).await?;
        Ok((self.redacted(tasks), more))
    }

    /// Lists of tasks are read with the server's rights, so their private fields are only for the holder of its key.
    fn redacted(&self, mut tasks: Vec<TaskView>) -> Vec<TaskView> {
        if !self.own {
            tasks.iter_mut().for_each(|task| (task.unique_key, task.files) = Default::default());
        }
        tasks
    }

    /// The newest tasks with this text in their name, and whether older ones were not searched.
    pub async fn tasks_named(&self, selector: Selector, part: &str) -> Result<(Vec<TaskView>, bool), Error> {
        let question = ("named", selector.clone(), part);
        let (tasks, has_older) =
            self.replies.get_for(STEADY, question, names::containing(&self.replies.client, selector, part)).await?;
        Ok((self.redacted(tasks), has_older))
    }

    /// A page does without the names that it cannot have.
    pub async fn task_names(&self, tasks: impl IntoIterator<Item = u64>) -> TaskNames {
        let tasks = Vec::from_iter(BTreeSet::from_iter(tasks));
        if tasks.is_empty() {
            return TaskNames::default();
        }
        let limit = tasks.len() as u32;
        let request =
            ListRequest { selector: Some(Selector { tasks, ..Selector::default() }), limit, cursor: String::new() };
        let found =
            self.replies.get_for(FIXED, ("names", &request), self.replies.client.list_tasks(request.clone())).await;
        let named = found.unwrap_or_default().tasks.into_iter().filter(|task| !task.name.is_empty());
        TaskNames(named.map(|task| (task.task_id, task.name)).collect())
    }

    pub async fn list_tasks(&self, request: SelectionPage) -> Result<TaskList, Error> {
        let list =
            self.replies.get(("all tasks", request.clone()), self.replies.client.list_selected_tasks(request)).await?;
        Ok(TaskList { tasks: self.redacted(list.tasks), cursor: list.cursor })
    }

    /// The newest tasks of an owner that wait for others or read their outputs.
    pub async fn dependent_tasks(&self, owner: &str, limit: u32) -> Result<Vec<TaskView>, Error> {
        let found = async {
            let (mut tasks, _) = self
                .replies
                .client
                .newest_tasks(Selector { owner: owner.into(), ..Selector::default() }, limit)
                .await?;
            tasks.retain(|task| task.parent > 0 || !task.after.is_empty());
            Ok(tasks)
        };
        self.replies.get_for(STEADY, ("dependent", owner), found).await.map(|tasks| self.redacted(tasks))
    }

    /// The name of a queue in its own letter case.
    pub async fn queue_name(&self, name: &str) -> Result<String, Error> {
        self.replies
            .get_for(STEADY, ("queue", name), async { Ok(names::queue(&self.replies.client, name).await) })
            .await
    }

    pub async fn silent_workers(&self) -> Result<Option<String>, Error> {
        self.replies.get("silent", async { Ok(waits::silent_workers(&self.replies.client).await) }).await
    }

    /// The counts are those of this view. The estimate changes slowly, and is left out if the jobs cannot be read.
    pub async fn progress(&self, task: &TaskView) -> Progress {
        let asked = Progress::ask(&self.replies.client, task);
        let known = self.replies.get_for(STEADY, ("progress", task.task_id, &task.state), asked).await;
        let Progress { jobs_per_s, expected_end_ms, waits, .. } = known.unwrap_or_default();
        let mut now = Progress::of(task);
        (now.jobs_per_s, now.expected_end_ms, now.waits) = (jobs_per_s, expected_end_ms, waits);
        now
    }

    pub async fn waits(&self, cluster: &Cluster) -> Result<Vec<Wait>, Error> {
        self.replies.get("waits", waits::find(&self.replies.client, cluster)).await
    }

    pub async fn explain(&self, job: u64) -> Result<Explanation, Error> {
        self.replies.get(("explain", job), self.replies.client.explain(job)).await
    }

    pub async fn count_live(&self, request: CountRequest) -> Result<Vec<LiveCount>, Error> {
        self.replies.get(request.clone(), self.replies.client.count_live(request)).await
    }

    pub async fn workers(&self, request: WorkersRequest) -> Result<WorkerList, Error> {
        self.replies.get(request.clone(), self.replies.client.workers(request)).await
    }

    pub async fn objects<T>(&self, kind: &str) -> Result<Vec<(String, T)>, Error>
    where
        T: DeserializeOwned + Clone + Send + Sync + 'static,
    {
        self.replies.get_for(STEADY, ("objects", kind), self.replies.client.find_objects(kind)).await
    }

    pub async fn object<T>(&self, kind: &str, name: &str) -> Result<Option<T>, Error>
    where
        T: DeserializeOwned + Clone + Send + Sync + 'static,
    {
        let found =
            self.replies.get_for(STEADY, ("object", kind, name), self.replies.client.find_object(kind, name)).await?;
        Ok(found.map(|(object, _)| object))
    }
}

/// Data that depend on the visitor's rights.
impl Visit<'_> {
    pub async fn list_jobs(&self, request: impl Into<SelectionPage>) -> Result<JobList, Error> {
        let request = request.into();
        self.replies.get((&self.secret, request.clone()), self.client.list_selected_jobs(request)).await
    }

    pub async fn failure_groups(&self, selection: Selection) -> Result<FailureGroups, Error> {
        self.replies.get((&self.secret, selection.clone()), self.client.group_failures(selection)).await
    }

    pub async fn kinds(&self, queue: &str) -> Result<crate::format::kinds::KindCounts, Error> {
        self.replies
            .get(("kinds", queue), async { Ok(crate::format::kinds::count(&self.replies.client, queue).await) })
            .await
    }

    /// Jobs of a task. Those of an ended task are slow to find and do not change, so they are cached longer.
    pub async fn sample(&self, task: &TaskView, request: ListRequest) -> Result<JobList, Error> {
        let fresh = if task.ended_ms > 0 { FIXED } else { STEADY };
        self.replies.get_for(fresh, (&self.secret, request.clone()), self.client.list_jobs(request)).await
    }

    pub async fn task(&self, id: u64) -> Result<TaskView, Error> {
        self.replies.get((&self.secret, "task", id), self.client.task(id)).await
    }

    /// The first error of each attempt of a job that failed at `failed_ms`, the latest first. Empty: the job is gone.
    pub async fn errors_of(&self, id: u64, failed_ms: u64) -> Vec<ErrorPair> {
        let errors = async {
            let job = self.client.job(id).await.unwrap_or_default();
            let earlier = job.attempts.iter().rev().filter_map(|attempt| attempt.errors.first());
            Ok::<Vec<ErrorPair>, Error>(job.errors.first().into_iter().chain(earlier).cloned().collect())
        };
        self.replies.get_for(FIXED, (&self.secret, "errors", id, failed_ms), errors).await.unwrap_or_default()
    }

    pub async fn job(&self, id: u64) -> Result<JobView, Error> {
        self.replies.get((&self.secret, "job", id), self.client.job(id)).await
    }

    /// An empty owner selects everybody, and an empty cursor the first page.
    pub async fn schedules(
        &self,
        owner: &str,
        limit: u32,
        cursor: &str,
    ) -> Result<(Vec<ScheduleInfo>, Option<String>), Error> {
        let page = self.client.schedule_page(Some(owner), limit, Some(cursor));
        self.replies.get((&self.secret, "schedules", owner, limit, cursor), page).await
    }

    /// The end of a running job's output. `None` if the job is not running, or the cluster refuses to read it.
    pub async fn live_output(&self, job: &JobView) -> Option<OutputChunk> {
        if !job.state.parse().is_ok_and(moso_proto::JobState::is_leased) {
            return None;
        }
        let request = OutputRequest { job_id: job.job_id, attempt: job.attempt, ..OutputRequest::default() };
        let chunk = async { Ok::<_, Error>(self.client.read_output(request).await.ok()) };
        self.replies.get_for(LIVE, (&self.secret, request), chunk).await.ok()?
    }

    pub async fn payload(&self, job: &JobView) -> Result<Option<Payload>, Error> {
        let payload = async { Ok(Payload::of(&self.client, job).await) };
        self.replies.get_for(STEADY, (&self.secret, "payload", job.job_id, job.ended_ms), payload).await
    }

    /// How a task's first job was submitted.
    pub async fn submitted_job(&self, task: &TaskView) -> Result<JobView, Error> {
        // Only a job's owner may read its body, and the audit log records other attempts.
        let (id, is_owner) = (task.first_job_id, self.client.user().is_some_and(|user| user == task.owner));
        let job = async {
            if !self.own && !is_owner {
                return self.client.job(id).await;
            }
            match self.client.job_with_body(id).await {
                // The cluster may know the visitor by another name than their token shows.
                Err(error) if error.code() == Some(moso_client::Code::Forbidden) => self.client.job(id).await,
                job => job,
            }
        };
        self.replies.get_for(FIXED, (&self.secret, "submitted", id), job).await
    }

    /// The same as [`files`](Self::files), for several jobs of the work. Empty: there are none that the visitor may see.
    pub async fn files_of(&self, task: &TaskView, jobs: &[JobView]) -> Result<Vec<JobFiles>, Error> {
        // The audit log would record the attempt.
        if !self.own && self.client.user().is_some_and(|user| user != task.owner) {
            return Ok(Vec::new());
        }
        let ids: Vec<u64> = jobs.iter().map(|job| job.job_id).collect();
        let files = async { Ok(JobFiles::of_jobs(&self.client, task, jobs).await.unwrap_or_default()) };
        self.replies.get_for(FIXED, (&self.secret, "files of", ids, &task.files), files).await
    }

    /// The first inputs that an incomplete task lacks. Only its owner is shown them.
    pub async fn missing(&self, task: &TaskView, limit: usize) -> Missing {
        if !task.incomplete || !self.own && self.client.user().is_some_and(|user| user != task.owner) {
            return Missing::default();
        }
        let question = (&self.secret, "missing", task.task_id, task.ended_ms);
        self.replies.get_for(STEADY, question, Missing::of(&self.client, task, limit)).await.unwrap_or_default()
    }

    /// The datasets of a PanDA task. If they cannot be listed, the note says why.
    pub async fn datasets(&self, task: &TaskView) -> DatasetList {
        let question = (&self.secret, "datasets", task.task_id, task.ended_ms);
        let list = self.replies.get_for(STEADY, question, self.client.panda_datasets(task.task_id)).await;
        list.unwrap_or_else(|error| DatasetList { note: error.to_string(), ..DatasetList::default() })
    }

    /// The files of a PanDA job.
    pub async fn panda_files(&self, job: &JobView) -> Result<Vec<DatasetFile>, Error> {
        let files = async { Ok(panda::job_files(&self.client, job, 0).await) };
        self.replies.get_for(FIXED, (&self.secret, "PanDA files", job.job_id, job.attempt, &job.state), files).await
    }

    /// The files that a job reads and writes, if its task has a list of them.
    pub async fn files(&self, job: &JobView) -> Result<Option<JobFiles>, Error> {
        let files = async {
            let task = self.task(job.task_id).await?;
            // Other users may not read the manifest.
            Ok(JobFiles::of(&self.client, &task, job.job_id).await.ok().flatten())
        };
        self.replies.get_for(FIXED, (&self.secret, "files", job.job_id), files).await
    }
}
