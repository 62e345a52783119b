//! Sends an action, such as kill or hold, to the shards that may have the selected jobs.

use super::JobsApi;
use super::bulk::Token;
use crate::local_shards::calls::{FindPermitted, FindStartable, FindTargets, WouldAct};
use crate::serve::api::selector::Of;
use bytes::Bytes;
use moso_proto::object::kind;
use moso_proto::{Code, ShardId, v1};
use moso_queue::Fault;
use moso_queue::leader::control::act::{Act, Permission};
use moso_queue::leader::control::{Skipped, Tally};
use moso_queue::leader::rights::Principal;
use moso_queue::leader::select::targets::PAGE_TARGETS;
use moso_queue::leader::select::{Filter, RightfulTargets, Startable};
use moso_queue::records::command::{Action, Reply};

impl JobsApi {
    /// PanDA's calls select jobs by their state, and release them from that state alone.
    pub(crate) async fn act_for_panda(&self, who: &Principal, request: v1::ActRequest) -> Result<v1::ActReply, Fault> {
        let (mut act, mut tally) = (self.check_act(who, request).await?, Tally::default());
        if act.action == Action::Resume {
            act.action = Action::Release;
        }
        let result = self.act_on_all(who, &act, &Token::default(), &mut tally).await;
        self.audit(who, &act, &tally);
        result.and(tally.check()).map(|()| tally.into_reply())
    }

    pub(super) async fn check_act(&self, who: &Principal, request: v1::ActRequest) -> Result<Act, Fault> {
        let mut meta = self.meta();
        if let Some(v1::act_request::Action::Move(v1::Move { queue })) = &request.action {
            self.router.make_pool(queue).await?;
            meta = self.router.meta_with(&[(kind::QUEUE, queue)]).await?;
        }
        Act::new(request, self.facts(who, &meta)).map_err(|rejection| self.rejected(who, rejection))
    }

    pub(super) fn audit(&self, who: &Principal, act: &Act, tally: &Tally) {
        self.audit_as(who, (&act.actor, verb(&act.action), act.dry_run), &act.selector, tally);
    }

    pub(super) fn audit_as(
        &self,
        who: &Principal,
        (actor, verb, dry_run): (&str, &'static str, bool),
        selector: &v1::Selector,
        tally: &Tally,
    ) {
        if tally.skipped.contains_key(&Skipped::NotOwner) {
            self.guard.rejections().count("jobs of others", &who.user);
        }
        if let Some(outcome) = tally.outcome(who).filter(|_| !dry_run) {
            self.guard.did(actor, verb, describe(selector), outcome);
        }
    }

    pub(super) async fn act_on_all(
        &self,
        who: &Principal,
        act: &Act,
        token: &Token,
        tally: &mut Tally,
    ) -> Result<(), Fault> {
        for (shard, mut filter) in self.scope_of(&act.selector, Of::Jobs, who).await?.filters {
            filter.only_held = act.action == Action::Resume;
            let ends_waits = matches!(act.action, Action::Release | Action::StartNow);
            filter.waiting_before_ms = token.began_ms(shard).filter(|_| ends_waits);
            let mut next = token.live_from(shard);
            while let Some(from) = next {
                let permission = act.permission(who);
                let Startable { rightful, denied } = self.targets(shard, filter.clone(), from, permission).await?;
                for (reason, jobs, example) in denied.into_iter().filter(|(_, jobs, _)| *jobs > 0) {
                    tally.deny(self.count_denied(who, reason), jobs, ShardId(shard).id(example));
                }
                next = rightful.targets.next;
                self.act_on_page(shard, &filter, rightful, act, tally).await?;
                if !act.dry_run {
                    token.set_live_from(shard, next);
                }
            }
        }
        Ok(())
    }

    /// Finds the jobs from number `from` on.
    async fn targets(&self, shard: u16, filter: Filter, from: u64, permission: Permission) -> Result<Startable, Fault> {
        let (router, limit) = (&self.router, PAGE_TARGETS);
        let rightful = match permission {
            Permission::Start(starter) => {
                return router.query(shard, &FindStartable { filter, starter, from, limit }).await;
            }
            Permission::Steer(right) => router.query(shard, &FindPermitted { filter, right, from, limit }).await?,
            Permission::Any => {
                let targets = router.query(shard, &FindTargets { filter, from, limit }).await?;
                RightfulTargets { targets, ..RightfulTargets::default() }
            }
        };
        Ok(Startable { rightful, denied: Vec::new() })
    }

    async fn act_on_page(
        &self,
        shard: u16,
        filter: &Filter,
        page: RightfulTargets,
        act: &Act,
        tally: &mut Tally,
    ) -> Result<(), Fault> {
        let (commands, jobs) = act.commands(ShardId(shard), filter, page, tally);
        let (before, mut repeated) = (tally.changed, false);
        for command in commands {
            let command: Bytes = command.to_bytes().into();
            let reply = if act.dry_run {
                self.router.query(shard, &WouldAct { command }).await?
            } else {
                match self.router.command_once(shard, command.clone()).await {
                    // If the client had to repeat the whole request, the counts so far would be lost.
                    Err(fault) if fault.code == Code::NotLeader && act.can_repeat(filter) => {
                        repeated = true;
                        self.router.command(shard, command).await?
                    }
                    reply => reply?,
                }
            };
            let Reply::Acted { changed, refused } = reply else {
                return Err(Fault::new(Code::Internal, format!("unexpected response to a job action: {reply:?}")));
            };
            tally.add_action(ShardId(shard), changed, refused);
        }
        tally.interrupted |= repeated && tally.changed - before < jobs.max(1);
        Ok(())
    }
}

/// The action's name in the audit log.
fn verb(action: &Action) -> &'static str {
    match action {
        Action::Kill(_) => "kill",
        Action::Finish(_) => "finish",
        Action::Hold(_) => "hold",
        Action::Release | Action::ReleaseHeld | Action::Resume | Action::StartNow => "release",
        Action::Reschedule(_) => "reschedule",
        Action::Retry(_) => "retry",
        Action::Priority(_) => "priority",
        Action::Move(_) => "move",
    }
}

/// Describes the selected jobs for the audit log.
fn describe(selector: &v1::Selector) -> String {
    let first = |ids: &[u64]| match ids {
        [] => String::new(),
        [one] => one.to_string(),
        [one, ..] => format!("{one} and {} more", ids.len() - 1),
    };
    let fields = [
        ("job", first(&selector.jobs)),
        ("task", first(&selector.tasks)),
        ("queue", selector.queue.clone()),
        ("state", selector.states.join(",")),
        ("owner", selector.owner.clone()),
        ("group", selector.group.clone()),
        ("share", selector.share.clone()),
        ("label", selector.label.clone()),
        ("kind", selector.kind.clone()),
        // The rest is the private text of an error.
        ("failure", selector.failure.split(':').next().unwrap_or_default().to_owned()),
        ("error", selector.error.map(|code| code.to_string()).unwrap_or_default()),
    ];
    let given = fields.iter().filter(|(_, value)| !value.is_empty());
    given.map(|(field, value)| format!("{field} {value}")).collect::<Vec<_>>().join(", ")
}
