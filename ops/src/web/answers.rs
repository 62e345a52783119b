//! What the nodes answer, kept for a moment, so that many readers cost them no more than one.

use super::Visit;
use moso_client::{Client, Error};
use moso_data::JobFiles;
use moso_proto::v1::{
    CountRequest, Explanation, JobList, JobView, ListRequest, LiveCount, Selector, TaskView, WorkerList, WorkersRequest,
};
use moso_proto::view::Cluster;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Answers are at most this old, or ten times as old as they took to come.
const FRESH: Duration = Duration::from_millis(1_500);
/// The same for what seldom changes, and for what never does.
const STEADY: Duration = Duration::from_secs(5);
const FIXED: Duration = Duration::from_secs(60);
const PAUSE: u32 = 10;

/// Until when an answer is fresh. Those who ask at the same time wait for the same one.
type Slot = Arc<tokio::sync::Mutex<Option<(Instant, Box<dyn Any + Send + Sync>)>>>;

pub struct Answers {
    /// The client of this process, which asks what everybody may know.
    client: Client,
    known: Mutex<HashMap<String, Slot>>,
}

impl Answers {
    pub fn new(client: Client) -> Self {
        Answers { client, known: Mutex::default() }
    }

    /// After a change, people want to see it.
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

/// What everybody may know.
impl Visit<'_> {
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        self.answers.get("cluster", self.answers.client.cluster()).await
    }

    pub async fn newest_tasks(&self, selector: Selector, limit: u32) -> Result<(Vec<TaskView>, bool), Error> {
        let question = ("tasks", selector.clone(), limit);
        self.answers.get(question, self.answers.client.newest_tasks(selector, limit)).await
    }

    pub async fn task(&self, id: u64) -> Result<TaskView, Error> {
        self.answers.get(("task", id), self.answers.client.task(id)).await
    }

    pub async fn explain(&self, job: u64) -> Result<Explanation, Error> {
        self.answers.get(("explain", job), self.answers.client.explain(job)).await
    }

    pub async fn count_live(&self, request: CountRequest) -> Result<Vec<LiveCount>, Error> {
        self.answers.get(request.clone(), self.answers.client.count_live(request)).await
    }

    pub async fn workers(&self, request: WorkersRequest) -> Result<WorkerList, Error> {
        self.answers.get(request.clone(), self.answers.client.workers(request)).await
    }

    pub async fn objects<T>(&self, kind: &str) -> Result<Vec<(String, T)>, Error>
    where
        T: DeserializeOwned + Clone + Send + Sync + 'static,
    {
        self.answers.get_for(STEADY, ("objects", kind), self.answers.client.find_objects(kind)).await
    }

    pub async fn object<T>(&self, kind: &str, name: &str) -> Result<Option<T>, Error>
    where
        T: DeserializeOwned + Clone + Send + Sync + 'static,
    {
        let found =
            self.answers.get_for(STEADY, ("object", kind, name), self.answers.client.find_object(kind, name)).await?;
        Ok(found.map(|(object, _)| object))
    }
}

/// What depends on who asks.
impl Visit<'_> {
    pub async fn list_jobs(&self, request: ListRequest) -> Result<JobList, Error> {
        self.answers.get((&self.secret, request.clone()), self.client.list_jobs(request)).await
    }

    /// Jobs of a task. Those of one that has ended are long to look for, and stay the same.
    pub async fn sample(&self, task: &TaskView, request: ListRequest) -> Result<JobList, Error> {
        let fresh = if task.ended_ms > 0 { FIXED } else { STEADY };
        self.answers.get_for(fresh, (&self.secret, request.clone()), self.client.list_jobs(request)).await
    }

    pub async fn job(&self, id: u64) -> Result<JobView, Error> {
        self.answers.get((&self.secret, "job", id), self.client.job(id)).await
    }

    /// How a job was submitted.
    pub async fn order(&self, id: u64) -> Result<JobView, Error> {
        // Bodies are for the jobs' owners, and asking for those of others is recorded.
        let job = async { if self.own { self.client.job_with_body(id).await } else { self.client.job(id).await } };
        self.answers.get_for(FIXED, (&self.secret, "order", id), job).await
    }

    /// The files that a job reads and writes, if its task has a list of them.
    pub async fn files(&self, job: &JobView) -> Result<Option<JobFiles>, Error> {
        let files = async {
            let task = self.task(job.task_id).await?;
            // Others may not read the list.
            Ok(JobFiles::of(&self.client, &task, job.job_id).await.ok().flatten())
        };
        self.answers.get_for(FIXED, (&self.secret, "files", job.job_id), files).await
    }
}
