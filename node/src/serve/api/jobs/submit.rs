//! Gathers the facts that admission needs, and takes an admitted submission to its shard.

use super::JobsApi;
use crate::coordination::router::Router;
use crate::coordination::successors;
use crate::serve::api::fingerprint;
use crate::serve::gate::{Held, share};
use crate::serve::status::invalid;
use crate::shared_state::Counters;
use bytes::Bytes;
use moso_proto::homes::{point_of_key, point_of_submission, position};
use moso_proto::id::{named_shard, shard_of_submission};
use moso_proto::object::kind;
use moso_proto::pool::is_pool;
use moso_proto::{Code, ShardId, v1};
use moso_queue::Fault;
use moso_queue::leader::admission::{Prerequisites, TaskExtras, admit, check, step_needs, undefined_limit};
use moso_queue::leader::homes;
use moso_queue::leader::rights::Principal;
use moso_queue::meta::MetaView;
use moso_queue::records::command::{Addressed, Reply, Submit, content_of};
use moso_queue::records::home::Route;
use prost::Message as _;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// A plain task's point, and whether its ID chooses the shard instead of that.
fn destination(request: &v1::SubmitRequest) -> Result<(u64, bool), Fault> {
    let id = check::sent_id(&request.submission_id)?;
    Ok(match request.task.as_ref().map_or(("", ""), |spec| (&spec.queue, &spec.unique_key)) {
        (queue, "") => (point_of_submission(queue, &id), named_shard(&id).is_some()),
        (queue, key) => (point_of_key(queue, key), false),
    })
}

/// A plain task that has passed all checks, and was charged to its owner.
pub(super) struct Admitted {
    pub task: Addressed,
    /// The shard that its ID names, or else its home. `None`: the home is moving.
    pub shard: Option<u16>,
    /// The task as a command of its own.
    pub command: Bytes,
    /// The stored files that its jobs read.
    files: Vec<String>,
    _reserved: (OwnedSemaphorePermit, Held),
}

/// Commits a plain task. `first` is the reply of its shard, if it was already sent there together with others.
async fn deliver(router: &Router, admitted: &Admitted, first: Option<Reply>) -> Result<(ShardId, Reply), Fault> {
    let Admitted { task: Addressed { route, submit }, shard, command, .. } = admitted;
    let (shard, reply) = match (route, *shard) {
        (None, Some(shard)) => (shard, router.submit(shard, command.clone()).await?),
        _ => {
            let route = route.clone().unwrap_or_default();
            Box::pin(homes::submit_after(router, shard.zip(first), route, submit, command)).await?
        }
    };
    Ok((ShardId(shard), reply))
}

impl JobsApi {
    /// Reserves a slot and memory for a submission, because it must wait here while its shard has no leader.
    pub(super) fn reserve(&self, bytes: usize) -> Result<(OwnedSemaphorePermit, Held), Fault> {
        let admitted = self.gate.submission().and_then(|permit| {
            // The submission is in memory twice: as received, and as a command.
            let held = self.gate.hold(2 * bytes, share::SUBMISSIONS)?;
            Ok((permit, held))
        });
        if admitted.is_err() {
            Counters::add(&self.router.node_state.counters.shed, 1);
        }
        admitted
    }

    pub(crate) async fn submit_request(
        &self,
        who: &Principal,
        request: v1::SubmitRequest,
    ) -> Result<v1::SubmitReply, Fault> {
        if request.used_steps().is_some() {
            return Box::pin(self.submit_workflow(who, request, TaskExtras::default())).await;
        }
        let mut admitted = self.admit_plain(who, request).await?;
        let files = std::mem::take(&mut admitted.files);
        if files.is_empty() {
            return self.commit(&admitted, None).await;
        }
        let (router, admitted) = (self.router.clone(), Arc::new(admitted));
        let sent = admitted.clone();
        let delivery = Box::pin(async move { deliver(&router, &sent, None).await });
        let (shard, reply) = self.submit_with_files(delivery, files).await?;
        self.committed(&admitted, shard, reply)
    }

    pub(super) async fn admit_plain(&self, who: &Principal, mut request: v1::SubmitRequest) -> Result<Admitted, Fault> {
        let _reserved = self.reserve(request.encoded_len())?;
        let (point, named) = destination(&request)?;
        let named = if named { Some(self.shard_of_submission(&request.submission_id).await?) } else { None };
        let meta = self.fetch_prerequisites(who, &request).await?;
        let files = request.task.as_mut().map(|spec| std::mem::take(&mut spec.files)).unwrap_or_default();
        let names_backoff = request.task.as_ref().and_then(|spec| spec.retry?.backoff_initial_ms).is_some();
        let route =
            named.is_none().then(|| Route { point, unless_waiting: request.unless_waiting, ..Route::default() });
        let mut submit = admit(request, self.facts(who, &meta)).map_err(|why| self.rejected(who, why))?;
        self.check_dependencies(&submit).await?;
        self.check_shard_capacity(named.unwrap_or_else(|| ShardId(meta.homes().of(position(point)))), &meta)?;
        self.check_failed_payloads(&submit.class.owner, &meta)?;
        if !files.is_empty() {
            Box::pin(self.check_files(who, &files)).await?;
        }
        self.charge(who, &meta, (&submit.class.owner, &submit.class.group), submit.count())?;
        let command = if names_backoff {
            fingerprint::encode(&submit)
        } else {
            fingerprint::encode_with_default_backoff(&mut submit)
        };
        submit.content = content_of(&command);
        self.router.node_state.load.note_submission(position(point), submit.count());
        let shard = named.map(|shard| shard.0).or_else(|| meta.homes().serving(position(point)));
        Ok(Admitted { task: Addressed { route, submit }, shard, command: command.into(), files, _reserved })
    }

    /// `first` is as in [`deliver`].
    pub(super) async fn commit(&self, admitted: &Admitted, first: Option<Reply>) -> Result<v1::SubmitReply, Fault> {
        let (shard, reply) = deliver(&self.router, admitted, first).await?;
        self.committed(admitted, shard, reply)
    }

    /// Turns a shard's final reply into the client's.
    pub(super) fn committed(
        &self,
        admitted: &Admitted,
        shard: ShardId,
        reply: Reply,
    ) -> Result<v1::SubmitReply, Fault> {
        let submit = &admitted.task.submit;
        match reply {
            Reply::Refused(refusal) => return Err(refusal.into()),
            Reply::Duplicate { .. } => {
                self.refund(&self.meta(), (&submit.class.owner, &submit.class.group), submit.count());
            }
            _ => {}
        }
        self.submitted(shard, reply)
    }

    /// The shard to which a submission id leads.
    pub(super) async fn shard_of_submission(&self, id: &[u8]) -> Result<ShardId, Fault> {
        let shard = shard_of_submission(&check::sent_id(id)?, self.router.node_state.shards.founding());
        let is_usable = |shard: ShardId| (1..=self.meta().growth().usable).contains(&shard.0);
        if (1..=self.router.node_state.shards.founding()).contains(&shard.0) || is_usable(shard) {
            return Ok(shard);
        }
        // This node may be behind the one that told the client of the shard.
        match (1..=Box::pin(self.router.growth()).await?.usable).contains(&shard.0) {
            true => Ok(shard),
            false => Err(invalid(format!(
                "submission_id refers to shard {shard}, which does not exist: submit again with a new ID"
            ))),
        }
    }

    /// Returns the cluster's objects once they include all that a submission refers to.
    pub(super) async fn fetch_prerequisites(
        &self,
        who: &Principal,
        request: &v1::SubmitRequest,
    ) -> Result<Arc<MetaView>, Fault> {
        // Not an `ArcSwap` guard: a thread has only a few fast ones, and many submissions wait at once.
        let known = self.meta();
        let steps = request.steps.as_deref().map(step_needs).unwrap_or_default();
        let Prerequisites { queue, share, limits } =
            Prerequisites::of(request, steps, self.facts(who, &known)).map_err(|why| self.rejected(who, why))?;
        for limit in limits {
            let explain = |fault: Fault| if fault.code == Code::NotFound { undefined_limit(limit) } else { fault };
            self.router.meta_with(&[(kind::USER, limit)]).await.map_err(explain)?;
        }
        if is_pool(queue) {
            Box::pin(self.router.make_pool(queue)).await?;
        }
        self.router.meta_with(&[(kind::QUEUE, queue), (kind::SHARE, share)]).await
    }

    /// Refuses to wait for a task that does not exist.
    pub(super) async fn check_dependencies(&self, submit: &Submit) -> Result<(), Fault> {
        let Some(plan) = &submit.plan else { return Ok(()) };
        for &task in &plan.policy.after {
            Box::pin(successors::read(&self.router, self.job_shard(task)?)).await?;
        }
        Ok(())
    }

    pub(super) fn submitted(&self, shard: ShardId, reply: Reply) -> Result<v1::SubmitReply, Fault> {
        let (task, jobs, repeated, duplicate) = match reply {
            Reply::Submitted { task, jobs, repeated } => (task, jobs, repeated, false),
            Reply::Duplicate { task, jobs } => (task, jobs, false, true),
            other => return Err(Fault::new(Code::Internal, format!("unexpected response to a submission: {other:?}"))),
        };
        self.count_submission(jobs, repeated || duplicate);
        Ok(v1::SubmitReply { task_id: shard.id(task), first_job_id: shard.id(task + 1), jobs, repeated, duplicate })
    }

    pub(super) fn count_submission(&self, jobs: u32, repeated: bool) {
        let counters = &self.router.node_state.counters;
        Counters::add(&counters.submitted, if repeated { 0 } else { jobs.into() });
        Counters::add(&counters.submissions, 1);
    }
}
