//! Three nodes and a client.

use super::{DEADLINE, eventually, http, in_shard, shard_of};
use moso_client::proto::level::LEVEL;
use moso_client::proto::object::{Queue, Setting, kind};
use moso_client::proto::setting::SLOPPY_DISPATCH_PERCENT;
use moso_client::v1::act_request::Action;
use moso_client::v1::{ActReply, ActRequest, JobSpec, JobView, ListRequest, Selector, SubmitReply, TaskSpec, TaskView};
use moso_client::{Client, ClientOptions, Session, SessionOptions, Submission};
use moso_local::{LocalCluster, LocalOptions};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::sync::Mutex;
use std::time::Duration;

/// Lines of each node's log that a failed test prints.
const LOG_LINES: usize = 25;

pub struct Cluster {
    pub nodes: LocalCluster,
    pub client: Client,
    /// Chooses the shards of tasks, so that a test gets the same ones in every run.
    shard_choice: Mutex<StdRng>,
}

impl Cluster {
    /// Starts three nodes, and waits until every shard has a leader.
    pub async fn start() -> Self {
        Self::start_with(LocalOptions::default()).await
    }

    /// Starts one node, which is enough unless a test is about replication or about calls between nodes.
    pub async fn single() -> Self {
        Self::start_with(LocalOptions { nodes: 1, ..LocalOptions::default() }).await
    }

    /// Starts three nodes as they run on real servers, for the tests of the README's guarantees.
    pub async fn production() -> Self {
        Self::start_with(Self::production_options()).await
    }

    pub fn production_options() -> LocalOptions {
        let env = ["MOSO_NODE_REACTORS", "MOSO_NODE_API_THREADS"].map(|name| (name.into(), "4".into())).into();
        LocalOptions { secure: true, shards: 64, env, ..LocalOptions::default() }
    }

    pub async fn start_with(options: LocalOptions) -> Self {
        let cluster = Self::of(LocalCluster::start(options).await.unwrap()).await;
        assert_eq!(cluster.client.cluster().await.unwrap().feature_level, LEVEL, "a ready cluster has all features");
        // By default, some leases ignore shares and priorities at random. The runs of `moso-bench` keep that.
        cluster.set(SLOPPY_DISPATCH_PERCENT.name, 0).await;
        cluster
    }

    /// Connects to nodes that are running.
    pub async fn of(nodes: LocalCluster) -> Self {
        let options = ClientOptions {
            retry_budget: DEADLINE,
            call_deadline: Duration::from_secs(5),
            author: "test".into(),
            ..ClientOptions::default()
        };
        let client = Client::connect_with(nodes.addrs(), nodes.client_options(options)).await.unwrap();
        Cluster { nodes, client, shard_choice: Mutex::new(StdRng::seed_from_u64(1)) }
    }

    pub async fn queue(&self, name: &str) {
        self.queue_with(name, Queue::default()).await;
    }

    /// Creates or changes a queue.
    pub async fn queue_with(&self, name: &str, queue: Queue) {
        self.client.put_object(kind::QUEUE, name, &queue, None).await.unwrap();
    }

    /// Creates a queue with the shortest lease that there is.
    pub async fn short_lease_queue(&self, name: &str) {
        let queue = Queue { lease_ttl_ms: 15_000, heartbeat_ms: 5_000, ..Queue::default() };
        self.queue_with(name, queue).await;
    }

    pub async fn set(&self, setting: &str, value: u64) {
        self.client.put_object(kind::SETTING, setting, &Setting { value }, None).await.unwrap();
    }

    pub async fn submit(&self, task: TaskSpec, jobs: Vec<JobSpec>) -> SubmitReply {
        self.submit_seeded(Submission::new(task).jobs(jobs)).await
    }

    /// Submits one job. Returns its id.
    pub async fn submit_one(&self, task: TaskSpec) -> u64 {
        self.submit(task, vec![JobSpec::default()]).await.first_job_id
    }

    pub async fn submit_array(&self, task: TaskSpec, jobs: u32) -> SubmitReply {
        self.submit_seeded(Submission::new(task).array(jobs)).await
    }

    /// Spreads tasks over one shard for each node, as in a busy cluster.
    pub fn spread(&self, submission: Submission) -> Submission {
        let shards = self.nodes.shards().min(self.nodes.nodes() as u16);
        in_shard(submission, self.shard_choice.lock().unwrap().random_range(1..=shards))
    }

    async fn submit_seeded(&self, submission: Submission) -> SubmitReply {
        self.client.submit(self.spread(submission)).await.unwrap()
    }

    /// Submits to another shard than that of a task.
    pub async fn submit_apart(&self, task: TaskSpec, jobs: u32, from: u64) -> SubmitReply {
        let next = shard_of(from) % self.nodes.shards() + 1;
        self.client.submit(in_shard(Submission::new(task).array(jobs), next)).await.unwrap()
    }

    pub async fn session(&self, worker: &str) -> Session {
        let options = SessionOptions { worker: worker.into(), node: None };
        self.client.session(options).await.unwrap()
    }

    pub async fn job(&self, id: u64) -> JobView {
        self.client.job(id).await.unwrap()
    }

    pub async fn task(&self, id: u64) -> TaskView {
        self.client.task(id).await.unwrap()
    }

    /// Waits until the job is in this state.
    pub async fn job_in(&self, id: u64, state: &str) -> JobView {
        let mut last = String::new();
        let found = tokio::time::timeout(DEADLINE, async {
            loop {
                let job = self.job(id).await;
                if job.state == state {
                    return job;
                }
                last = format!("{}: {}", job.state, job.reason);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        match found.await {
            Ok(job) => job,
            Err(_) => panic!("job {id} did not become {state}; it is {last}"),
        }
    }

    /// Waits until all jobs of the task have ended.
    pub async fn ended_task(&self, id: u64) -> TaskView {
        eventually(&format!("task {id} ends"), async || Some(self.task(id).await).filter(|t| t.ended_ms > 0)).await
    }

    pub async fn act(&self, selector: Selector, action: Action) -> ActReply {
        let request =
            ActRequest { selector: Some(selector), action: Some(action), actor: "op".into(), ..Default::default() };
        self.client.act(request).await.unwrap()
    }

    /// Lists all jobs that match, in pages of `page` jobs.
    pub async fn list(&self, selector: Selector, page: u32) -> Vec<JobView> {
        let mut jobs = Vec::new();
        let mut cursor = String::new();
        loop {
            let request =
                ListRequest { selector: Some(selector.clone()), limit: page, cursor, ..ListRequest::default() };
            let list = self.client.list_jobs(request).await.unwrap();
            assert!(list.jobs.len() <= page as usize, "{} jobs on a page of {page}", list.jobs.len());
            jobs.extend(list.jobs);
            if list.cursor.is_empty() {
                return jobs;
            }
            cursor = list.cursor;
        }
    }

    pub async fn kill_and_restart(&mut self, node: u32) {
        self.nodes.kill(node).unwrap();
        self.nodes.restart(node).await.unwrap();
    }

    /// A node's metric; 0 if the node does not answer or has none of this name.
    pub async fn metric(&self, node: u32, name: &str) -> f64 {
        let address = &self.nodes.http_addrs()[node as usize - 1];
        let head = http::head(address, "GET", "/metrics", &[], 0);
        let page = http::raw(address, &head, b"").await.map(|reply| reply.body).unwrap_or_default();
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.and_then(|value| value.trim().parse().ok()).unwrap_or(0.0)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for node in 1..=self.nodes.nodes() {
            let log = std::fs::read_to_string(self.nodes.log(node)).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- end of the log of node {node}");
            lines[lines.len().saturating_sub(LOG_LINES)..].iter().for_each(|line| eprintln!("{line}"));
        }
    }
}
