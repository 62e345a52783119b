//! Admits everything that starts jobs: by the rights of [`Start`], by the rate, and by the limits on live jobs of each
//! user, group and shard.

use super::JobsApi;
use crate::coordination::homes::{live_in, substitute};
use crate::shared_state::live::Over;
use moso_proto::homes::{point_of_submission, position};
use moso_proto::id::name_shard;
use moso_proto::object::Subject;
use moso_proto::{Code, ShardId, v1};
use moso_queue::Fault;
use moso_queue::leader::admission::{Facts, Rejection, capacity, check};
use moso_queue::leader::control::Control;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::rights::start::{Denied, Start};
use moso_queue::meta::MetaView;

/// When a user with too many live jobs should retry, ms.
const LIVE_RETRY_MS: u32 = 5_000;

impl JobsApi {
    /// Refuses what the caller may not start. `jobs`: how many more jobs are live afterwards.
    pub(super) fn may_start(
        &self,
        who: &Principal,
        meta: &MetaView,
        start: &Start<'_>,
        jobs: u32,
    ) -> Result<(), Fault> {
        start.check(who, meta, self.clock.wall_ms()).map_err(|denied| self.count_denied(who, denied))?;
        self.charge(who, meta, (start.owner, start.group), jobs)
    }

    /// Counts new jobs towards the caller's rate, and towards the live jobs of their owner and group.
    pub(super) fn charge(
        &self,
        who: &Principal,
        meta: &MetaView,
        (owner, group): (&str, &str),
        jobs: u32,
    ) -> Result<(), Fault> {
        if jobs == 0 {
            return Ok(());
        }
        self.guard.may_submit_now(who, jobs)?;
        self.check_live(meta, owner, jobs.into())?;
        let Some(group) = meta.group_name(group) else { return Ok(()) };
        let withdraw = |_: &Fault| self.router.node_state.accounting.live().withdraw(owner, jobs.into());
        self.check_live(meta, &group, jobs.into()).inspect_err(withdraw)
    }

    /// Stops counting jobs as live that were [charged](Self::charge), but not created. They still count towards the rate.
    pub(super) fn refund(&self, meta: &MetaView, (owner, group): (&str, &str), jobs: u32) {
        let live = self.router.node_state.accounting.live();
        live.withdraw(owner, jobs.into());
        if let Some(group) = meta.group_name(group) {
            live.withdraw(&group, jobs.into());
        }
    }

    pub(super) fn facts<'a>(&self, who: &'a Principal, meta: &'a MetaView) -> Facts<'a> {
        Facts { who, meta, now_ms: self.clock.wall_ms() }
    }

    pub(super) fn control<'a>(&'a self, who: &'a Principal) -> Control<'a, Self> {
        Control { host: self, who }
    }

    pub(super) fn rejected(&self, who: &Principal, rejection: Rejection) -> Fault {
        self.control(who).rejected(rejection)
    }

    pub(super) fn count_denied(&self, who: &Principal, denied: Denied) -> Fault {
        self.rejected(who, denied.into())
    }

    /// Refuses `jobs` more jobs if a user or `group:NAME` would then have too many live ones.
    pub(super) fn check_live(&self, meta: &MetaView, name: &str, jobs: u64) -> Result<(), Fault> {
        let cap = meta.user(name).max_live;
        if cap == 0 {
            return Ok(());
        }
        let node_state = &self.router.node_state;
        let live = node_state.accounting.usage().user_live.get(name).copied().unwrap_or(0);
        let over = node_state.accounting.live().admit(name, cap, live, jobs, self.clock.mono_ms());
        let whose = Subject::of_key(name);
        over.map_err(|over| match over {
            Over::Ever => {
                let text =
                    format!("{} is limited to {cap} live jobs, but this submission has {jobs}: submit fewer", whose);
                Fault::new(Code::TooLarge, text)
            }
            Over::Now(has) => {
                self.guard.rejections().count("live jobs", name);
                let text = format!(
                    "{} has {has} live jobs, and {jobs} more would exceed the limit of {cap}: try again when some have \
                     ended",
                    whose
                );
                Fault { retry_after_ms: LIVE_RETRY_MS, ..Fault::new(Code::Busy, text) }
            }
        })
    }

    /// Refuses a new task if the payloads of its owner's unsuccessful jobs fill their quota.
    pub(super) fn check_failed_payloads(&self, owner: &str, meta: &MetaView) -> Result<(), Fault> {
        capacity::check_failed(owner, &self.router.node_state.health.failed_payloads.load(), meta)
            .inspect_err(|_| self.guard.rejections().count("failed payloads", owner))
    }

    /// Refuses jobs for a shard that is full.
    pub(super) fn check_shard_capacity(&self, shard: ShardId, meta: &MetaView) -> Result<(), Fault> {
        capacity::check(shard, live_in(&self.router.node_state, shard), meta)
    }

    /// Makes the ID of a submission that has never been sent name its shard, or another if that is full or has no majority.
    pub(crate) fn choose_shard(&self, request: &mut v1::SubmitRequest) -> Result<(), Fault> {
        let (id, node_state) = (check::sent_id(&request.submission_id)?, &self.router.node_state);
        let queue = request.task.as_ref().map_or("", |spec| &spec.queue);
        let home = ShardId(self.meta().homes().of(position(point_of_submission(queue, &id))));
        request.submission_id = name_shard(id, substitute(node_state, home).unwrap_or(home)).to_vec().into();
        Ok(())
    }
}
