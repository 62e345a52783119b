//! Checks a submission and takes it to its shard.

use super::JobsApi;
use crate::cluster::router::unknown;
use crate::cluster::successors;
use crate::node_state::Counters;
use crate::serve::api::check;
use crate::serve::gate::{Held, share};
use crate::serve::status::invalid;
use bytes::Bytes;
use moso_proto::id::shard_of_submission;
use moso_proto::object::{LIMIT, kind};
use moso_proto::pool::is_pool;
use moso_proto::{Code, ShardId, level, setting, v1};
use moso_queue::Fault;
use moso_queue::command::{Reply, Submit};
use moso_queue::meta::{MetaView, QueueEntry, SHARE_UNDEFINED};
use moso_queue::plan::Plan;
use moso_queue::rights::Principal;
use prost::Message as _;
use std::collections::BTreeSet;
use tokio::sync::OwnedSemaphorePermit;

impl JobsApi {
    /// Admits a submission and reserves memory for it, because it must wait here while its shard has no leader.
    pub(super) fn admit(&self, bytes: usize) -> Result<(OwnedSemaphorePermit, Held), Fault> {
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
        plan: v1::Plan,
    ) -> Result<v1::SubmitReply, Fault> {
        // In the first moments of a new cluster, an array would get no spare numbers.
        if request.array > 0 && self.meta().level() < level::STEPS {
            Box::pin(self.router.has_steps()).await;
        }
        let (submit, _admitted) = self.checked(who, request, plan).await?;
        let shard = shard_of_submission(&submit.submission, self.shards());
        self.check_shard_capacity(shard, &self.meta())?;
        let bytes: Bytes = check::encode(&submit).into();
        self.submitted(shard, self.router.command(shard.0, bytes).await?)
    }

    /// Checks rights, names and limits, and makes the command.
    pub(super) async fn checked(
        &self,
        who: &Principal,
        mut request: v1::SubmitRequest,
        mut plan: v1::Plan,
    ) -> Result<(Submit, (OwnedSemaphorePermit, Held)), Fault> {
        if plan.inputs.is_some() && !request.jobs.is_empty() {
            return Err(invalid("only an array has sizes of inputs: add them to the disk of each job instead"));
        }
        if self.meta().level() < level::PLACEMENT {
            check::without_estimates(&mut request, &mut plan);
        }
        let plan = self.plan(plan).await?;
        let jobs = request.array.max(u32::try_from(request.jobs.len()).unwrap_or(u32::MAX));
        self.own(who, &mut request, jobs)?;
        let admitted = self.admit(request.encoded_len())?;
        let spec = request.task.as_ref().ok_or_else(|| invalid("task is missing"))?;
        check::submission_id(&request.submission_id)?;
        self.know_limits(&request).await?;
        if is_pool(&spec.queue) {
            Box::pin(self.router.make_pool(&spec.queue)).await?;
        }
        // Not an `ArcSwap` guard: a thread has only a few fast ones, and many submissions wait at once.
        let known = self.router.node_state.meta.load_full();
        let named = [&spec.share, known.share_of(&spec.owner, &spec.group, &spec.label)];
        let share_name = named.into_iter().find(|share| !share.is_empty()).unwrap_or(SHARE_UNDEFINED);
        let meta = self.router.meta_with(&[(kind::QUEUE, &spec.queue), (kind::SHARE, share_name)]).await?;
        let queue = meta.queue(&spec.queue).ok_or_else(|| unknown(kind::QUEUE, &spec.queue))?;
        self.takes_jobs(&meta, queue, &spec.owner)?;
        self.check_user_capacity(&meta, &spec.owner, jobs.into())?;
        let share = meta.share(share_name).ok_or_else(|| unknown(kind::SHARE, share_name))?;
        let body_max = meta.setting(&setting::BODY_BYTES_MAX) as usize;
        Ok((Submit { plan, ..check::submit(request, queue.id, share.id, body_max)? }, admitted))
    }

    pub(super) fn submitted(&self, shard: ShardId, reply: Reply) -> Result<v1::SubmitReply, Fault> {
        match reply {
            Reply::Submitted { task, jobs, repeated } => {
                self.count_submission(jobs, repeated);
                Ok(v1::SubmitReply { task_id: shard.id(task), first_job_id: shard.id(task + 1), jobs, repeated })
            }
            other => Err(Fault::new(Code::Internal, format!("unexpected answer to a submission: {other:?}"))),
        }
    }

    pub(super) fn count_submission(&self, jobs: u32, repeated: bool) {
        let counters = &self.router.node_state.counters;
        Counters::add(&counters.submitted, if repeated { 0 } else { jobs.into() });
        Counters::add(&counters.submissions, 1);
    }

    /// Refuses jobs for a queue that is closed, and those of users who are banned.
    pub(super) fn takes_jobs(&self, meta: &MetaView, queue: &QueueEntry, owner: &str) -> Result<(), Fault> {
        if !meta.takes_jobs(queue, self.clock.wall_ms()) {
            let text = format!("queue {} takes no jobs at the moment: {}", queue.name, queue.queue.reason);
            return Err(Fault { retry_after_ms: 10_000, ..Fault::new(Code::Unavailable, text) });
        }
        match meta.user(owner).banned {
            true => Err(Fault::new(Code::Forbidden, format!("user {owner} may not submit"))),
            false => Ok(()),
        }
    }

    /// Refuses jobs that use an undefined limit.
    pub(super) async fn know_limits(&self, request: &v1::SubmitRequest) -> Result<(), Fault> {
        let needs = request.task.iter().flat_map(|task| &task.needs);
        let needs = needs.chain(request.jobs.iter().flat_map(|job| &job.needs));
        let limits: BTreeSet<&str> =
            needs.flat_map(|needs| &needs.tags).filter(|tag| tag.starts_with(LIMIT)).map(String::as_str).collect();
        for limit in limits {
            let missing = |fault: Fault| match fault.code {
                Code::NotFound => {
                    Fault::new(Code::NotFound, format!("nobody has set the limit {}", &limit[LIMIT.len()..]))
                }
                _ => fault,
            };
            self.router.meta_with(&[(kind::USER, limit)]).await.map_err(missing)?;
        }
        Ok(())
    }

    /// Checks the conditions for a task's jobs.
    async fn plan(&self, plan: v1::Plan) -> Result<Option<Box<Plan>>, Fault> {
        let Some(plan) = check::plan(plan)? else { return Ok(None) };
        if self.meta().level() < level::PLANS {
            return Err(Fault::new(Code::Unavailable, "a plan is only possible once all nodes are upgraded"));
        }
        for &task in &plan.after {
            Box::pin(successors::read(&self.router, self.job_shard(task)?)).await?;
        }
        Ok(Some(plan))
    }

    /// Sets the owner of a submission to the caller, or refuses it.
    fn own(&self, who: &Principal, request: &mut v1::SubmitRequest, jobs: u32) -> Result<(), Fault> {
        let Some(spec) = request.task.as_mut().filter(|_| !who.is_anyone()) else { return Ok(()) };
        if spec.owner.is_empty() {
            spec.owner = who.user.to_string();
        }
        let v1::TaskSpec { owner, group, .. } = spec;
        if !who.may_submit(owner, group) {
            let why = match (who.submitter, *who.user == **owner) {
                (false, _) => "they lack the submitter role".to_owned(),
                (true, false) => format!("only operators may submit for another owner ({owner:?})"),
                (true, true) => format!("they are not in the group {group:?}"),
            };
            return Err(self.guard.forbid(who, "submission", format!("user {} may not submit this: {why}", who.user)));
        }
        let highest = request.jobs.iter().filter_map(|job| job.priority).fold(spec.priority, i32::max);
        self.guard.may_prefer(who, &spec.group, highest)?;
        self.guard.may_submit_now(who, jobs)
    }
}
