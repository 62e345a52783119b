//! What this crate needs of the node that it runs in.

use async_trait::async_trait;
use axum::http::request::Parts;
use moso_proto::step::Role;
use moso_proto::v1;
use moso_proto::{JobId, TaskId};
use moso_queue::Fault;
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::leader::feeding::{InputQuery, InputReply};
use moso_queue::leader::rights::Principal;
use moso_queue::meta::{MetaCommand, MetaView, Object};
use moso_queue::records::command::JobResult;
use moso_queue::records::job::Used;
use moso_queue::records::near::{Near, Transfer};
use moso_queue::records::plan::NameSeries;
use moso_queue::records::plan::feed::Fed;
use moso_queue::records::rows::PendingOutputs;
use moso_queue::records::rows::batch;
use moso_queue::records::workflow::Registration;
use moso_queue::records::workflow::groups::{Group, Grouped};
use moso_queue::records::workflow::slices::{Slice, Sliced, Unsliced};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub use moso_queue::dispatch::demand::QueueJobs;
pub use moso_queue::leader::admission::TaskExtras;
pub use moso_queue::records::rows::batch::KnownWorker;

/// A pilot's request for jobs.
#[derive(Clone, Debug)]
pub struct LeaseRequest {
    pub queue: u32,
    /// Maximum number of jobs to lease.
    pub max: usize,
    pub offer: WorkerOffer,
    /// Only jobs of this task.
    pub task: Option<TaskId>,
    /// The worker's name, for people.
    pub worker: Arc<str>,
}

/// The reply of a shard's leader to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heartbeat {
    Held,
    /// The lease is valid, but the pilot must kill the job.
    Kill,
    /// The attempt is not leased, as far as this leader knows.
    Lost,
}

/// A task whose jobs wait for input that must be brought.
#[derive(Clone, Debug)]
pub struct Undelivered {
    pub task: TaskId,
    /// Its queue or pool.
    pub queue: u32,
    pub near: Near,
    /// For how long nothing has arrived.
    pub idle: Duration,
}

/// A task whose outputs must be registered, or whose datasets must be closed.
#[derive(Clone, Debug)]
pub struct Unregistered {
    pub task: TaskId,
    /// For each step, the finished jobs that are not registered yet.
    pub steps: Vec<(Role, Range<u32>)>,
    /// No more jobs will finish.
    pub is_over: bool,
    /// An output was refused, so the task cannot succeed.
    pub has_refusal: bool,
}

/// What only PanDA's API adds to the extension of a task.
#[derive(Clone, Debug, Default)]
pub struct Extension {
    pub steps: Vec<v1::StepChange>,
    /// The task must have ended with this many finished jobs.
    pub if_ended_with: Option<u32>,
    /// For a task with a source. The request's number of jobs then counts only for the owner's limits.
    pub fed: Option<Fed>,
}

/// A node of the cluster, as PanDA's API sees it.
#[async_trait]
pub trait Node: moso_uploads::Host {
    fn number(&self) -> u32;

    /// Queues, users and settings, as this node knows them.
    fn view(&self) -> Arc<MetaView>;

    /// Whether callers must prove who they are. If not, everybody may do everything.
    fn asks_callers(&self) -> bool;

    /// Identifies the caller by the request's headers and its connection.
    fn identify(&self, head: &Parts) -> Result<Arc<Principal>, Fault>;

    /// The providers with which people can log in.
    fn login_providers(&self) -> Vec<v1::LoginProvider>;

    /// Counts a caller that was turned away.
    fn count_rejected(&self, reason: &'static str, user: &str);

    fn shards(&self) -> u16;

    async fn submit(&self, caller: &Principal, request: v1::SubmitRequest) -> Result<v1::SubmitReply, Fault>;

    async fn submit_task(
        &self,
        caller: &Principal,
        task: v1::SubmitRequest,
        extras: TaskExtras,
    ) -> Result<v1::SubmitReply, Fault>;

    async fn amend(&self, caller: &Principal, request: v1::UpdateTaskRequest) -> Result<v1::ActReply, Fault>;

    /// Adds jobs and changes steps, in one command.
    async fn extend(
        &self,
        caller: &Principal,
        request: v1::ExtendRequest,
        more: Extension,
    ) -> Result<v1::SubmitReply, Fault>;

    /// Why no job of a live task runs. `None`: one does, or none waits.
    async fn why_waiting(&self, task: &v1::TaskView) -> Option<String>;

    async fn find_tasks(&self, request: v1::ListRequest) -> Result<v1::TaskList, Fault>;

    /// The jobs whose outputs a job reads, and which part of them if its step reads slices.
    async fn inputs(&self, request: v1::InputsRequest) -> Result<(v1::Inputs, Option<Slice>), Fault>;

    /// The body of a step, and the first of these jobs, which are counted in the order in which they finished.
    async fn finished(&self, task: TaskId, role: Role, jobs: Range<u32>) -> Result<v1::Inputs, Fault>;

    /// Like [`finished`](Self::finished), for the step whose outputs are the task's.
    async fn final_outputs(&self, task: TaskId, jobs: Range<u32>) -> Result<v1::Inputs, Fault>;

    /// The tasks whose sources are due, in the shards that this node leads.
    async fn unfed(&self) -> Vec<TaskId>;

    async fn feed(&self, task: TaskId, fed: Fed) -> Result<(), Fault>;

    async fn read_input(&self, task: TaskId, query: InputQuery) -> Result<InputReply, Fault>;

    /// The live tasks that may write the same files as a task with these names and so many jobs.
    async fn writers(&self, names: Vec<NameSeries>, jobs: u32) -> Result<Vec<u64>, Fault>;

    async fn keep_outputs(&self, shard: u16, outputs: PendingOutputs) -> Result<(), Fault>;

    /// The first outputs that wait for registration, in each shard that this node leads.
    async fn pending_outputs(&self) -> Vec<(u16, Vec<PendingOutputs>)>;

    async fn settle_outputs(&self, shard: u16, attempts: Vec<(u64, u32)>) -> Result<(), Fault>;

    /// What there is to slice in the shards that this node leads.
    async fn unsliced(&self) -> Vec<(TaskId, Unsliced)>;

    async fn sliced(&self, task: TaskId, role: Role, sliced: Sliced) -> Result<(), Fault>;

    /// What a merge job reads, without the disk that it needs.
    async fn group(&self, job: JobId) -> Result<Group, Fault>;

    async fn grouped(&self, task: TaskId, grouped: Grouped) -> Result<(), Fault>;

    /// What there is to register in the shards that this node leads.
    async fn unregistered(&self) -> Vec<Unregistered>;

    async fn registered(&self, task: TaskId, done: Registration) -> Result<(), Fault>;

    /// What there is to bring in the shards that this node leads.
    async fn undelivered(&self) -> Vec<Undelivered>;

    async fn delivered(&self, task: TaskId, done: Transfer) -> Result<(), Fault>;

    /// Lets the jobs in these half-open ranges of positions start before earlier ones, because they have their input.
    async fn delivered_ahead(&self, task: TaskId, jobs: Vec<(u32, u32)>) -> Result<(), Fault>;

    async fn act(&self, caller: &Principal, request: v1::ActRequest) -> Result<v1::ActReply, Fault>;

    async fn job(&self, id: JobId, with_body: bool) -> Result<v1::JobView, Fault>;

    async fn task(&self, id: TaskId) -> Result<v1::TaskView, Fault>;

    /// The user's newest tasks that have not ended.
    async fn live_tasks(&self, user: &str) -> Result<Vec<v1::TaskView>, Fault>;

    async fn list_jobs(&self, request: v1::ListRequest) -> Result<v1::JobList, Fault>;

    /// Live jobs of all shards.
    async fn counts(&self) -> Result<Vec<QueueJobs>, Fault>;

    /// What is known of the workers with these names.
    async fn batch_workers(&self, names: BTreeSet<String>) -> Result<BTreeMap<String, KnownWorker>, Fault>;

    /// Writes rows about batch jobs, each in its shard.
    async fn put_batch_jobs(&self, rows: Vec<(batch::Key, v1::BatchJob)>) -> Result<(), Fault>;

    /// Leases jobs without waiting for new ones. Releases the jobs if the future is dropped.
    async fn lease(&self, request: LeaseRequest) -> Result<Vec<v1::Lease>, Fault>;

    /// Extends the lease of an attempt, and records the resources that it has used and the address of its log. `None`:
    /// the shard has no leader that answers.
    async fn heartbeat(&self, job: JobId, attempt: u32, phase: u8, used: Used, log_url: &str) -> Option<Heartbeat>;

    /// Ends an attempt. `false`: the shard's leader did not accept the result.
    async fn result(&self, shard: u16, result: JobResult) -> Result<bool, Fault>;

    /// An object of the meta group.
    async fn object(&self, kind: &str, name: &str) -> Result<Option<Object>, Fault>;

    async fn change(&self, command: MetaCommand) -> Result<(), Fault>;

    /// All objects of a kind.
    async fn objects(&self, kind: &str) -> Result<Vec<Object>, Fault>;

    /// Waits until this node has heard of these queues.
    async fn know_queues(&self, names: &[&str]) -> Result<(), Fault>;

    /// Whether this node leads the meta group, which keeps the objects.
    fn leads_objects(&self) -> bool;
}
