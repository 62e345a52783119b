//! The nodes' replies, cached for a moment, so that many readers cost them no more than one.

use super::Visit;
use super::cache::{Cache, at_least};
use crate::format::payload::Payload;
use crate::format::{panda, text};
use moso_client::schedules::ScheduleInfo;
use moso_client::{Client, Error};
use moso_data::{JobFiles, Missing};
use moso_overview::names;
use moso_overview::progress::Progress;
use moso_overview::waits::{self, Wait};
use moso_proto::health::Status;
use moso_proto::v1::FailureGroups;
use moso_proto::v1::{
    CountRequest, DatasetFile, DatasetList, ErrorPair, Explanation, JobList, JobView, ListRequest, LiveCount,
    OutputChunk, OutputRequest, Selector, TaskList, TaskView, WorkerList, WorkersRequest,
};
use moso_proto::view::{Cluster, NodeView, ShardView};
use serde::de::DeserializeOwned;
use std::collections::{BTreeSet, HashMap};
use std::fmt::Debug;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Maximum age of a reply, unless ten times the time that it took is longer.
const FRESH: Duration = Duration::from_millis(1_500);
/// Maximum ages of replies that seldom change, and of those that never do.
const STEADY: Duration = Duration::from_secs(5);
const FIXED: Duration = Duration::from_secs(60);
/// Maximum age of the output of a running job.
const LIVE: Duration = Duration::from_millis(500);
/// If the cluster has not told its status by then, all nodes are asked for it, and have this long.
const HEDGE: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(5);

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
    cache: Cache,
    /// The cluster as a node last described it.
    last_seen: Mutex<Cluster>,
}

impl ReplyCache {
    pub fn new(client: Client, cluster: Cluster) -> Self {
        ReplyCache { client, cache: Cache::new(), last_seen: cluster.into() }
    }

    fn last_seen(&self) -> MutexGuard<'_, Cluster> {
        self.last_seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn cluster_name(&self) -> String {
        self.last_seen().cluster.clone()
    }

    /// Empties the cache, so that the next page shows a change.
    pub fn forget(&self) {
        self.cache.clear();
    }

    async fn get<T>(&self, question: impl Debug, answer: impl Future<Output = Result<T, Error>>) -> Result<T, Error>
    where
        T: Clone + Send + Sync + 'static,
    {
        self.get_for(FRESH, question, answer).await
    }

    async fn get_for<T: Clone + Send + Sync + 'static>(
        &self,
        fresh: Duration,
        question: impl Debug,
        answer: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.cache.get(question, at_least(fresh), answer).await
    }

    /// People need the status most when nodes hang, so this does not wait for the client's retries. If no node
    /// answers, it shows all that were last seen as down.
    async fn ask_status(&self) -> Result<Status, Error> {
        let of_any_node = async {
            tokio::time::sleep(HEDGE).await;
            let (addresses, mut calls) = (self.client.addresses(), Vec::new());
            for address in &addresses {
                calls.push(Box::pin(self.client.status_at(address, PATIENCE)));
            }
            futures::future::select_ok(calls).await.map(|(status, _)| status)
        };
        let answer = tokio::select! {
            answer = Box::pin(self.client.status()) => answer,
            answer = of_any_node => answer,
        };
        let mut cluster = match answer {
            Err(Error::Unreachable { .. }) => self.last_seen().clone(),
            answer => return answer.inspect(|status| self.last_seen().clone_from(&status.cluster)),
        };
        cluster.queues.clear();
        for node in &mut cluster.nodes {
            *node = NodeView { id: node.id, api: node.api.clone(), ..NodeView::default() };
        }
        for view in &mut cluster.shards {
            *view = ShardView { shard: view.shard, replicas: view.replicas.clone(), ..ShardView::default() };
        }
        Ok(Status::new(cluster, text::now_ms(), Vec::new()))
    }
}

/// Data that every user may read.
impl Visit<'_> {
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        Ok(self.status().await?.cluster)
    }

    pub async fn status(&self) -> Result<Status, Error> {
        // A slow answer means trouble, whose end should show at once.
        self.replies.cache.get("cluster", |_| FRESH, self.replies.ask_status()).await
    }

    pub async fn newest_tasks(&self, selection: Selector, limit: u32) -> Result<(Vec<TaskView>, bool), Error> {
        let question = ("tasks", selection.clone(), limit);
        let (tasks, more) = self.replies.get(question, self.replies.client.newest_tasks(selection, limit)).await?;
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
            ListRequest { selector: Some(Selector { tasks, ..Selector::default() }), limit, ..ListRequest::default() };
        let found =
            self.replies.get_for(FIXED, ("names", &request), self.replies.client.list_tasks(request.clone())).await;
        let named = found.unwrap_or_default().tasks.into_iter().filter(|task| !task.name.is_empty());
        TaskNames(named.map(|task| (task.task_id, task.name)).collect())
    }

    pub async fn list_tasks(&self, request: ListRequest) -> Result<TaskList, Error> {
        let list = self.replies.get(("all tasks", request.clone()), self.replies.client.list_tasks(request)).await?;
        Ok(TaskList { tasks: self.redacted(list.tasks), ..list })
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
    pub async fn list_jobs(&self, request: ListRequest) -> Result<JobList, Error> {
        self.replies.get((&self.secret, request.clone()), self.client.list_jobs(request)).await
    }

    pub async fn failure_groups(&self, selection: Selector) -> Result<FailureGroups, Error> {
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

    /// Whether a call about any job would be answered. Pages of the history do without these during an outage.
    async fn can_read_jobs(&self) -> bool {
        self.cluster().await.is_ok_and(|cluster| waits::can_list(&cluster))
    }

    /// The first error of each attempt of a job that failed at `failed_ms`, the latest first. `None`: the job is gone.
    pub async fn errors_of(&self, id: u64, failed_ms: u64) -> Option<Vec<ErrorPair>> {
        if !self.can_read_jobs().await {
            return None;
        }
        let errors = async {
            let job = match self.client.job(id).await {
                Err(error) if error.code() == Some(moso_client::Code::NotFound) => return Ok(None),
                job => job?,
            };
            let earlier = job.attempts.iter().rev().filter_map(|attempt| attempt.errors.first());
            Ok(Some(job.errors.first().into_iter().chain(earlier).cloned().collect()))
        };
        self.replies.get_for(FIXED, (&self.secret, "errors", id, failed_ms), errors).await.ok()?
    }

    /// Those of these jobs that the cluster still has. A page does without them if they cannot be read.
    pub async fn existing_jobs(&self, jobs: impl IntoIterator<Item = u64>) -> Vec<JobView> {
        let jobs = Vec::from_iter(BTreeSet::from_iter(jobs));
        if jobs.is_empty() || !self.can_read_jobs().await {
            return Vec::new();
        }
        let (limit, selector) = (jobs.len() as u32, Some(Selector { jobs, ..Selector::default() }));
        self.list_jobs(ListRequest { selector, limit, ..ListRequest::default() }).await.unwrap_or_default().jobs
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
        let missing = async { Missing::of(&self.client, task, limit).await.map_err(drop) };
        self.replies.cache.get(question, at_least(STEADY), missing).await.unwrap_or_default()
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
