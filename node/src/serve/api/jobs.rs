//! The API for submitters and other users.

mod act;
mod admission;
mod awaited;
mod bodies;
mod bulk;
mod counts;
mod ended;
mod extend;
mod failures;
mod followers;
mod host;
mod inputs;
mod lists;
mod retry;
mod schedules;
mod select;
mod service;
mod submissions;
mod submit;
pub(super) mod task_files;
mod update;
mod workflow;

use crate::coordination::router::Router;
use crate::coordination::successors;
use crate::local_shards::calls::GetJob;
use crate::serve::gate::{Gate, Reason};
use crate::serve::identity::Guard;
use crate::serve::status::{busy, status};
use crate::shared_state::Counters;
use moso_base::clock::Clock;
use moso_panda::PandaService;
use moso_proto::id::shard_of_name;
use moso_proto::step::Role;
use moso_proto::v1;
use moso_proto::{Code, JobId, ShardId, body_type};
use moso_queue::Fault;
use moso_queue::leader::rights::{Principal, redact};
use moso_queue::meta::MetaView;
use std::sync::Arc;
use std::sync::{OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tonic::{Response, Status};

/// Maximum number of jobs on a page.
pub(crate) const PAGE_MAX: u32 = 10_000;
/// Default number of jobs on a page.
const PAGE: u32 = 100;
/// Maximum number of calls to `AwaitJobs` that wait at the same time on this node. Each keeps reading its jobs.
const AWAITS_MAX: usize = 1_000;
/// Maximum number of bulk actions at the same time on this node. Each holds a batch of up to a few MiB.
const BULK_ACTIONS_MAX: usize = 64;

#[derive(Clone)]
pub struct JobsApi {
    router: Arc<Router>,
    guard: Arc<Guard>,
    clock: Clock,
    /// How long a stored file stays that no task needs, ms.
    upload_life_ms: u64,
    awaits: Arc<Semaphore>,
    bulk_actions: Arc<Semaphore>,
    /// Room for jobs whose ends are pushed.
    callers: Arc<Semaphore>,
    /// Knows the outputs of PanDA's jobs. It is set later, because it uses this API itself.
    pub(in crate::serve) panda: Arc<OnceLock<Weak<PandaService>>>,
    gate: Arc<Gate>,
    stopping: watch::Receiver<bool>,
}

impl JobsApi {
    /// Serves until `stopping`.
    pub fn new(
        router: Arc<Router>,
        guard: Arc<Guard>,
        upload_life: Duration,
        gate: Arc<Gate>,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let (clock, upload_life_ms) = (router.node_state.clock, upload_life.as_millis() as u64);
        let [awaits, bulk_actions, callers] =
            [AWAITS_MAX, BULK_ACTIONS_MAX, awaited::pushed::CALLERS_MAX].map(|max| Arc::new(Semaphore::new(max)));
        JobsApi {
            router,
            panda: Arc::default(),
            guard,
            clock,
            upload_life_ms,
            awaits,
            bulk_actions,
            callers,
            gate,
            stopping,
        }
    }

    pub(super) fn full(&self, what: &str) -> Fault {
        Counters::add(&self.router.node_state.counters.shed, 1);
        busy(&format!("too many {what} on this node: try again later"), self.gate.refusals.retry_after_ms())
    }

    /// Counts a client that is disconnected because it does not read.
    pub(super) fn slow_reader(&self) {
        self.gate.refusals.count(Reason::SlowReader);
    }

    pub(super) fn meta(&self) -> Arc<MetaView> {
        self.router.node_state.meta.load_full()
    }

    /// Refuses a caller whose long stream may not continue.
    pub(super) fn still_welcome(&self, who: &Principal) -> Result<(), Fault> {
        self.guard.still_welcome(who)
    }

    fn shards(&self) -> u16 {
        self.router.node_state.shards.known()
    }

    /// The shard of an owner's key.
    fn shard_of_key(&self, owner: &str, key: &str) -> ShardId {
        shard_of_name(owner, key, self.router.node_state.shards.founding())
    }

    pub(super) fn answer<T>(&self, result: Result<T, Fault>) -> Result<Response<T>, Status> {
        result.map(Response::new).map_err(|fault| status(fault, &self.meta()))
    }

    fn job_shard(&self, id: u64) -> Result<(u16, u64), Fault> {
        let shard = JobId(id).shard().filter(|s| s.0 <= self.shards());
        let shard = shard.ok_or_else(|| {
            Fault::new(Code::NotFound, format!("there is no job or task {id}: the ID does not belong to any shard"))
        })?;
        Ok((shard.0, JobId(id).seq()))
    }

    pub(crate) async fn job(&self, id: u64, body: bool) -> Result<v1::JobView, Fault> {
        let (shard, seq) = self.job_shard(id)?;
        self.router.query(shard, &GetJob { seq, body }).await
    }

    /// The job, without the fields that the caller may not see.
    async fn job_for(&self, who: &Principal, id: u64, body: bool) -> Result<v1::JobView, Fault> {
        let mut job = self.job(id, body).await?;
        if !who.may_read(&job.owner, &job.group) {
            if body {
                let text = format!("user {} may not read the body of job {id}: it belongs to {}", who.user, job.owner);
                return Err(self.guard.forbid(who, "body of a job", text));
            }
            redact(&mut job);
        }
        who.redact_body(&job.owner, &mut job.body);
        Ok(job)
    }

    /// Adds the version of its task's code. That costs a read of the task, which the jobs of a service are spared.
    async fn with_version(&self, mut job: v1::JobView) -> Result<v1::JobView, Fault> {
        let is_command = job.step.is_empty() && [body_type::COMMAND, body_type::STAGED].contains(&&*job.body_type);
        if job.attempt > 0 && (is_command || job.step == Role::Work.name()) {
            let changed_ms = match self.task(job.task_id).await {
                Err(fault) if fault.code == Code::NotFound => Vec::new(),
                task => task?.changed_ms,
            };
            if !changed_ms.is_empty() {
                job.version = 1 + changed_ms.iter().filter(|&&time_ms| time_ms <= job.leased_ms).count() as u32;
            }
        }
        Ok(job)
    }

    pub(crate) async fn task(&self, id: u64) -> Result<v1::TaskView, Fault> {
        successors::task(&self.router, self.job_shard(id)?).await
    }
}
