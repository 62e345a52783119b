//! Applies an action, such as kill or hold, to the live jobs that a selector names.

use super::JobsApi;
use super::tally::{ENDED, Tally};
use crate::cluster::router::unknown;
use crate::serve::api::check;
use crate::serve::api::selector::Of;
use crate::serve::status::invalid;
use crate::shards::calls::{FindPermitted, FindStartable, FindTargets, WouldAct};
use bytes::Bytes;
use moso_proto::object::kind;
use moso_proto::v1;
use moso_proto::{Code, JobState, ShardId, level};
use moso_queue::Fault;
use moso_queue::base::limits::{ATTEMPTS_MAX, COMMAND_JOBS_MAX, TEXT_BYTES_MAX};
use moso_queue::leader::rights::Principal;
use moso_queue::leader::rights::start::{Way, check_priority, check_queue};
use moso_queue::leader::select::{Filter, Right, RightfulTargets, Startable, Starter, Targets};
use moso_queue::records::command::{Action, Command, Reply};

pub(super) const EMPTY: &str = "the selector is empty: specify jobs, tasks, a queue, an owner, or states";

/// An action and its caller.
#[derive(Clone)]
pub(super) struct Act<'a> {
    pub who: &'a Principal,
    pub action: Action,
    pub actor: Box<str>,
    pub dry_run: bool,
}

impl Act<'_> {
    /// `None`: the action starts no job.
    fn starter(&self) -> Option<Starter> {
        let (way, priority) = match self.action {
            Action::Kill(_) | Action::Finish(_) | Action::Hold(_) => return None,
            Action::Release => (Way::Release, None),
            Action::Retry(_) => (Way::Retry, None),
            Action::Move(_) => (Way::Move, None),
            Action::Priority(priority) => (Way::Change, Some(priority)),
        };
        Some(Starter::new(self.who, way, priority))
    }
}

impl JobsApi {
    pub(crate) async fn act_request(&self, who: &Principal, request: v1::ActRequest) -> Result<v1::ActReply, Fault> {
        let mut action = self.action(who, request.action).await?;
        let mut selector = request.selector.unwrap_or_default();
        if selector == v1::Selector::default() {
            return Err(invalid(EMPTY));
        }
        // Older nodes cannot check each job.
        if let Action::Priority(priority) = action
            && self.meta().level() < level::PLACEMENT
        {
            let checked = check_priority(who, &self.meta(), &who.user, &selector.group, priority);
            checked.map_err(|denied| self.count_denied(who, denied))?;
        }
        if let Action::Finish(code) = action
            && self.meta().level() < level::AGAIN
        {
            // Until all nodes are upgraded, running jobs are left alone.
            if !selector.states.is_empty() {
                return Err(Fault::new(
                    Code::Unavailable,
                    "the finish action can filter jobs by state only once all nodes are upgraded",
                ));
            }
            let waits = JobState::ALL.into_iter().filter(|state| !state.is_leased() && !state.is_final());
            (action, selector.states) = (Action::Kill(code), waits.map(|state| state.to_string()).collect());
        }
        let actor: Box<str> = check::name("actor", who.name_or(&request.actor))?.into();
        let act = Act { who, action, actor, dry_run: request.dry_run };
        let mut tally = Tally::default();
        self.act_on_all(&selector, &act, &mut tally).await?;
        if tally.forbidden > 0 {
            self.guard.rejections().count("jobs of others", &who.user);
        }
        if let Some(outcome) = tally.outcome(who).filter(|_| !act.dry_run) {
            self.guard.did(&act.actor, verb(&act.action), selected(&selector), outcome);
        }
        tally.check().map(|()| tally.reply())
    }

    async fn action(&self, who: &Principal, asked: Option<v1::act_request::Action>) -> Result<Action, Fault> {
        let Some(v1::act_request::Action::Move(v1::Move { queue })) = asked else { return action(asked) };
        self.router.make_pool(&queue).await?;
        let meta = self.router.meta_with(&[(kind::QUEUE, &queue)]).await?;
        if meta.level() < level::PLANS {
            return Err(Fault::new(Code::Unavailable, "jobs can be moved only once all nodes are upgraded"));
        }
        let queue = meta.queue(&queue).ok_or_else(|| unknown(kind::QUEUE, &queue))?;
        check_queue(queue, &meta, self.clock.wall_ms()).map_err(|denied| self.count_denied(who, denied))?;
        Ok(Action::Move(queue.id))
    }

    /// The jobs on which the caller may act, from number `from` on.
    async fn targets(
        &self,
        shard: u16,
        filter: &Filter,
        from: u64,
        act: &Act<'_>,
        tally: &mut Tally,
    ) -> Result<RightfulTargets, Fault> {
        let (filter, limit) = (filter.clone(), COMMAND_JOBS_MAX);
        if let Some(starter) = act.starter().filter(|_| self.meta().level() >= level::PLACEMENT) {
            let call = FindStartable { filter, starter, from, limit };
            let Startable { rightful, denied } = self.router.query(shard, &call).await?;
            for (why, jobs, example) in denied.into_iter().filter(|(_, jobs, _)| *jobs > 0) {
                tally.deny(self.count_denied(act.who, why), jobs, ShardId(shard).id(example));
            }
            return Ok(rightful);
        }
        // Without authentication, everybody may do everything.
        match (!act.who.is_anyone()).then(|| Right::new(act.who, kill_code(&act.action))) {
            Some(right) => {
                let call = FindPermitted { filter, right, from, limit };
                self.router.query(shard, &call).await
            }
            None => {
                let targets = self.router.query(shard, &FindTargets { filter, from, limit }).await?;
                Ok(RightfulTargets { targets, ..RightfulTargets::default() })
            }
        }
    }

    pub(super) async fn act_on_all(
        &self,
        selector: &v1::Selector,
        act: &Act<'_>,
        tally: &mut Tally,
    ) -> Result<(), Fault> {
        if *selector == v1::Selector::default() {
            return Ok(());
        }
        for (shard, filter) in self.scope(selector, Of::Jobs).await?.filters {
            self.act_on_shard(shard, filter, act, tally).await?;
        }
        Ok(())
    }

    async fn act_on_shard(&self, shard: u16, filter: Filter, act: &Act<'_>, tally: &mut Tally) -> Result<(), Fault> {
        let mut from = 0;
        loop {
            let rightful = self.targets(shard, &filter, from, act, tally).await?;
            let mut found: Targets = rightful.targets;
            // An action on jobs in certain states leaves those alone that the task gets later, but a release of held jobs
            // also ends the task's hold.
            let releases = act.action == Action::Release && filter.states.contains(&JobState::Throttled);
            found.rests.retain(|&(_, jobs)| jobs > 0 || filter.states.is_empty() || releases);
            if rightful.forbidden > 0 {
                tally.forbid(rightful.forbidden, ShardId(shard).id(rightful.example));
            }
            tally.foreign += rightful.foreign;
            let count = found.jobs.len() as u64 + found.rests.iter().map(|(_, n)| u64::from(*n)).sum::<u64>();
            tally.matched += count;
            for &seq in &found.missing {
                tally.refuse(ENDED, 1, ShardId(shard).id(seq));
            }
            let (before, mut repeated) = (tally.changed, false);
            if act.dry_run && self.meta().level() < level::AGAIN {
                // Older nodes do not report how many jobs changed.
                tally.changed += count;
            } else {
                for targets in found.targets().chunks(COMMAND_JOBS_MAX) {
                    let (action, actor) = (act.action.clone(), act.actor.clone());
                    let command = Command::Act { action, targets: targets.to_vec(), actor };
                    let command: Bytes = command.to_bytes().into();
                    let reply = match act.dry_run {
                        true => self.router.query(shard, &WouldAct { command }).await?,
                        false => match self.router.command_once(shard, command.clone()).await {
                            // If the client had to repeat the whole request, the counts so far would be lost.
                            Err(fault) if fault.code == Code::NotLeader && can_repeat(&act.action, &filter) => {
                                repeated = true;
                                self.router.command(shard, command).await?
                            }
                            reply => reply?,
                        },
                    };
                    match reply {
                        Reply::Acted { changed, refused } => tally.add(shard, changed, refused),
                        other => {
                            return Err(Fault::new(
                                Code::Internal,
                                format!("unexpected response to a job action: {other:?}"),
                            ));
                        }
                    }
                }
            }
            tally.interrupted |= repeated && tally.changed - before < count.max(1);
            match found.next {
                Some(next) => from = next,
                None => return Ok(()),
            }
        }
    }
}

/// Whether applying the action twice is harmless, and the selection does not depend on states, which change meanwhile.
fn can_repeat(action: &Action, filter: &Filter) -> bool {
    filter.states.is_empty() && !matches!(action, Action::Release | Action::Retry(_))
}

fn kill_code(action: &Action) -> Option<u8> {
    match action {
        Action::Kill(code) | Action::Finish(code) => Some(*code),
        _ => None,
    }
}

/// The action's name in the audit log.
fn verb(action: &Action) -> &'static str {
    match action {
        Action::Kill(_) => "kill",
        Action::Finish(_) => "finish",
        Action::Hold(_) => "hold",
        Action::Release => "release",
        Action::Retry(_) => "retry",
        Action::Priority(_) => "priority",
        Action::Move(_) => "move",
    }
}

/// Describes the selected jobs for the audit log.
pub(super) fn selected(selector: &v1::Selector) -> String {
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
    ];
    let given = fields.iter().filter(|(_, value)| !value.is_empty());
    given.map(|(field, value)| format!("{field} {value}")).collect::<Vec<_>>().join(", ")
}

fn action(action: Option<v1::act_request::Action>) -> Result<Action, Fault> {
    use v1::act_request::Action as Asked;
    let code = |code: u32| match u8::try_from(code) {
        Ok(0) => Ok(9),
        Ok(code) => Ok(code),
        Err(_) => Err(invalid(format!("kill code {code} exceeds the maximum of 255"))),
    };
    Ok(match action.ok_or_else(|| invalid("no action was specified"))? {
        Asked::Kill(kill) => Action::Kill(code(kill.code)?),
        Asked::Finish(finish) => Action::Finish(code(finish.code)?),
        Asked::Hold(hold) if hold.reason.len() > TEXT_BYTES_MAX => {
            return Err(Fault::new(Code::TooLarge, format!("the reason is longer than {TEXT_BYTES_MAX} bytes")));
        }
        Asked::Hold(hold) => Action::Hold(hold.reason.into()),
        Asked::Release(_) => Action::Release,
        Asked::Retry(retry) if retry.attempts > ATTEMPTS_MAX => {
            return Err(invalid(format!(
                "the number of attempts ({}) exceeds the maximum of {ATTEMPTS_MAX}",
                retry.attempts
            )));
        }
        Asked::Retry(retry) => Action::Retry(if retry.attempts == 0 { 3 } else { retry.attempts }),
        Asked::Priority(priority) => Action::Priority(check::priority(priority.priority)?),
        Asked::Move(_) => return Err(invalid("internal error: the queue name was not resolved")),
    })
}
