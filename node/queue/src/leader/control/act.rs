//! The rules for actions on live jobs, such as kill and hold.

use super::{Skipped, Tally};
use crate::Fault;
use crate::base::limits::{ATTEMPTS_MAX, COMMAND_JOBS_MAX, TEXT_BYTES_MAX};
use crate::leader::admission::check::{self, invalid};
use crate::leader::admission::{Facts, Rejection, unknown};
use crate::leader::rights::Principal;
use crate::leader::rights::start::{Way, check_queue};
use crate::leader::select::{Filter, Right, RightfulTargets, Starter};
use crate::records::command::{Action, Command};
use moso_proto::object::kind;
use moso_proto::v1::act_request::Action as Requested;
use moso_proto::{Code, JobState, ShardId, v1};

/// An action whose request has been checked.
#[derive(Clone, Debug)]
pub struct Act {
    pub action: Action,
    pub selector: v1::Selector,
    pub actor: Box<str>,
    pub dry_run: bool,
}

/// What a shard checks for each job that it finds.
#[derive(Clone, Debug)]
pub enum Permission {
    /// The action may start the job, or let it start sooner.
    Start(Starter),
    Steer(Right),
    /// The cluster has no authentication.
    Any,
}

impl Act {
    /// A retry only gives more attempts here. [`Retry`](super::retry::Retry) also runs ended jobs again.
    pub fn new(request: v1::ActRequest, facts: Facts<'_>) -> Result<Act, Rejection> {
        let action = action(request.action.ok_or_else(|| invalid("no action was specified"))?, facts)?;
        let selector = check_selector(request.selector)?;
        if selector.has_ending() || !selector.failure.is_empty() {
            return Err(invalid("the selected jobs have ended, so they can only be retried or deleted").into());
        }
        if matches!(action, Action::Reschedule(_)) && selector.jobs.is_empty() {
            return Err(invalid("to reschedule jobs, specify them by their IDs").into());
        }
        let actor = check::name("actor", facts.who.name_or(&request.actor))?.into();
        Ok(Act { action, selector, actor, dry_run: request.dry_run })
    }

    pub fn permission(&self, who: &Principal) -> Permission {
        let steer =
            |kill_code| if who.is_anyone() { Permission::Any } else { Permission::Steer(Right::new(who, kill_code)) };
        let (way, priority) = match self.action {
            Action::Kill(code) | Action::Finish(code) => return steer(Some(code)),
            Action::Hold(_) => return steer(None),
            Action::Release | Action::ReleaseHeld | Action::Resume | Action::StartNow | Action::Reschedule(_) => {
                (Way::Release, None)
            }
            Action::Retry(_) => (Way::Retry, None),
            Action::Move(_) => (Way::Move, None),
            Action::Priority(priority) => (Way::Change, Some(priority)),
        };
        Permission::Start(Starter::new(who, way, priority))
    }

    /// Counts a page of a shard's targets. Returns the commands for them, and the number of their jobs.
    pub fn commands(
        &self,
        shard: ShardId,
        filter: &Filter,
        page: RightfulTargets,
        tally: &mut Tally,
    ) -> (Vec<Command>, u64) {
        let mut found = page.targets;
        // An action on jobs in certain states leaves those alone that the task gets later, but a release of held jobs
        // also ends the task's hold.
        let releases = matches!(self.action, Action::Release | Action::ReleaseHeld | Action::Resume | Action::StartNow)
            && filter.states.contains(&JobState::Throttled);
        let covers_later_jobs = filter.states.is_empty() || releases;
        found.rests.retain(|&(_, jobs)| jobs > 0 || covers_later_jobs);
        // An action on waiting jobs alone spares those that start meanwhile.
        let covers_started_jobs = covers_later_jobs || filter.states.iter().any(|state| state.is_leased());
        if !covers_started_jobs {
            found.unrecorded.clear();
        }
        if page.forbidden > 0 {
            tally.forbid(page.forbidden, shard.id(page.example));
        }
        for &seq in &found.missing {
            tally.skip(Skipped::NotLive, 1, shard.id(seq));
        }
        let jobs = found.jobs.len() as u64 + found.rests.iter().map(|&(_, jobs)| u64::from(jobs)).sum::<u64>();
        tally.matched += jobs;
        tally.foreign += page.foreign;
        tally.waiting += found.waiting;
        let command = |targets: &[_]| Command::Act {
            action: self.action.clone(),
            targets: targets.to_vec(),
            actor: self.actor.clone(),
        };
        (found.targets().chunks(COMMAND_JOBS_MAX).map(command).collect(), jobs)
    }

    /// Whether applying a command twice is harmless, and its jobs were not selected by states, which change meanwhile.
    pub fn can_repeat(&self, filter: &Filter) -> bool {
        filter.states.is_empty() && !matches!(self.action, Action::Release | Action::StartNow | Action::Retry(_))
    }
}

/// Refuses a selector that would match every job.
pub(super) fn check_selector(selector: Option<v1::Selector>) -> Result<v1::Selector, Fault> {
    let selector = selector.filter(|selector| !selector.is_unbounded());
    selector.ok_or_else(|| invalid("the selector is empty: specify jobs, tasks, a queue, an owner, or states"))
}

pub(super) fn check_attempts(attempts: u32) -> Result<u32, Fault> {
    if attempts > ATTEMPTS_MAX {
        return Err(invalid(format!("the number of attempts ({attempts}) exceeds the maximum of {ATTEMPTS_MAX}")));
    }
    Ok(attempts)
}

fn action(requested: Requested, Facts { meta, now_ms, .. }: Facts<'_>) -> Result<Action, Rejection> {
    let code = |code: u32| match u8::try_from(code) {
        Ok(0) => Ok(9),
        Ok(code) => Ok(code),
        Err(_) => Err(invalid(format!("kill code {code} exceeds the maximum of 255"))),
    };
    Ok(match requested {
        Requested::Kill(kill) => Action::Kill(code(kill.code)?),
        Requested::Finish(finish) => Action::Finish(code(finish.code)?),
        Requested::Hold(hold) if hold.reason.len() > TEXT_BYTES_MAX => {
            return Err(Fault::new(Code::TooLarge, format!("the reason is longer than {TEXT_BYTES_MAX} bytes")).into());
        }
        Requested::Hold(hold) => Action::Hold(hold.reason.into()),
        Requested::Release(v1::Release { now: true }) => Action::StartNow,
        Requested::Release(v1::Release { now: false }) => Action::Resume,
        Requested::Retry(retry) if retry.attempts == 0 => Action::Retry(3),
        Requested::Retry(retry) => Action::Retry(check_attempts(retry.attempts)?),
        Requested::Priority(priority) => Action::Priority(check::priority(priority.priority)?),
        Requested::Reschedule(v1::Reschedule { start_ms }) => Action::Reschedule(start_ms),
        Requested::Delete(_) => return Err(invalid("only jobs that have ended can be deleted").into()),
        Requested::Move(v1::Move { queue }) => {
            let queue = meta.queue(&queue).ok_or_else(|| unknown(kind::QUEUE, &queue))?;
            check_queue(queue, meta, now_ms)?;
            Action::Move(queue.id)
        }
    })
}
