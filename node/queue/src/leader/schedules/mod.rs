//! Decides when schedules fire, and what they submit.
//!
//! The leader reads the schedules that are [`due`], and lets each one [`decide`](Due::decide). If that yields a
//! [`Firing`], the leader admits its task like any submission, and proposes the [result](Firing::command).

mod calendar;
mod template;
#[cfg(test)]
mod tests;
mod view;

pub use calendar::{Calendar, period_label};
pub use template::{admit_scheduled, define, submitter, task_for};
pub use view::view;

use crate::base::hash::fingerprint;
use crate::base::limits::{JUMP_MS, START_DOUBT_MS};
use crate::records::rows::Stored as _;
use crate::records::schedule::{Advance, Change, Operator, Schedule, ScheduleCommand, ScheduleKey, Verdict};
use crate::{Command, Fault, Machine};
use moso_proto::{Code, v1};

/// A schedule that skips missed periods still submits a task this late, ms. That covers failovers and restarts.
const LATE_MAX_MS: u64 = 300_000;
/// At most this many missed periods are counted at once, because they have to be enumerated.
const MISSED_COUNTED_MAX: usize = 1_000;
/// Maximum length of the error that a schedule keeps, characters, so that a page of schedules fits into a message.
const ERROR_CHARS_MAX: usize = 500;

pub fn command(key: ScheduleKey, change: Change) -> Command {
    Command::Schedule(Box::new(ScheduleCommand { key, change }))
}

/// No schedule is [`due`] until the leader's clock shows this time or the machine changes.
pub fn wake_ms(machine: &Machine) -> u64 {
    let first_ms = machine.active_schedules().next().map_or(u64::MAX, |schedule| schedule.wake_ms);
    if first_ms <= machine.now_ms() { 0 } else { first_ms }
}

/// The schedules that need a decision when the leader's clock shows `wall_ms`, the longest waiting first.
pub fn due(machine: &Machine, wall_ms: u64) -> impl Iterator<Item = Due> {
    // The shard's time stands still between entries. If the clock has leapt, nothing is due until the shard has noted
    // that: a decision at the old time would submit a task for a period that may be long over.
    let now_ms = wall_ms.max(machine.now_ms());
    let has_leapt = now_ms - machine.now_ms() > JUMP_MS;
    machine
        .active_schedules()
        .take_while(move |schedule| !has_leapt && schedule.wake_ms <= now_ms)
        .filter(move |schedule| machine.jumps().due_ms(schedule.wake_ms, START_DOUBT_MS) <= now_ms)
        .map(move |schedule| Due {
            schedule: schedule.clone(),
            is_overlapping: machine.is_overlapping(schedule),
            now_ms,
        })
}

/// A copy of what a decision needs, so that it can be made on another thread than the machine's.
pub struct Due {
    schedule: Schedule,
    is_overlapping: bool,
    now_ms: u64,
}

pub enum Decision {
    /// The schedule advances without a task.
    Propose(Command),
    Fire(Box<Firing>),
}

impl Due {
    pub fn decide(self) -> Decision {
        let Due { schedule, is_overlapping, now_ms } = self;
        let Schedule { key, definition, fired, .. } = &schedule;
        let propose = |advance, verdict| Decision::Propose(command(key.clone(), Change::Advance(advance, verdict)));
        let mut advance =
            Advance { version: schedule.version, period_ms: schedule.after_ms, missed: 0, next_ms: u64::MAX };
        let calendar = match Calendar::parse(&definition.cron, &definition.time_zone) {
            Ok(calendar) => calendar,
            // A node of another version may have accepted a zone that this one does not know.
            Err(fault) => return propose(advance, failure(&fault)),
        };
        advance.period_ms = calendar.latest_ms(now_ms).unwrap_or(0).max(schedule.after_ms);
        let period_ms = advance.period_ms;
        let earlier = calendar.open_periods(schedule.after_ms, fired).take_while(|&other_ms| other_ms < period_ms);
        advance.missed = earlier.take(MISSED_COUNTED_MAX).count() as u32;
        advance.next_ms = calendar.open_periods(now_ms, fired).next().unwrap_or(u64::MAX);
        if period_ms == schedule.after_ms || fired.until_ms(period_ms).is_some() {
            propose(advance, Verdict::Wait)
        } else if definition.skips_missed && now_ms.saturating_sub(period_ms) > LATE_MAX_MS {
            propose(Advance { missed: advance.missed + 1, ..advance }, Verdict::Wait)
        } else if is_overlapping {
            propose(advance, Verdict::Skip)
        } else {
            Decision::Fire(Box::new(Firing { schedule, advance, now_ms }))
        }
    }
}

/// A period that gets a task if the task is admitted.
pub struct Firing {
    pub schedule: Schedule,
    advance: Advance,
    now_ms: u64,
}

impl Firing {
    /// It only has to be new, because the schedule's version is what prevents a second task.
    pub fn submission_id(&self) -> [u8; 16] {
        let Schedule { key, version, .. } = &self.schedule;
        let hash = fingerprint(version.created_ms.rotate_left(24) ^ version.changes, &Schedule::row(key));
        (u128::from(self.now_ms) << 80 | u128::from(hash) << 16).to_be_bytes()
    }

    pub fn task(&self) -> Result<v1::SubmitRequest, Fault> {
        let Schedule { key, definition, .. } = &self.schedule;
        task_for(key, definition, self.advance.period_ms, self.now_ms, self.submission_id())
    }

    /// The command that creates the task and advances the schedule, or records why the task was not admitted.
    pub fn command(&self, admitted: Result<Command, Fault>) -> Command {
        let Schedule { key, definition, .. } = &self.schedule;
        let has_lost_rights = definition.author.operator == Operator::Undated && *definition.author.user == *key.owner;
        let verdict = match admitted {
            Ok(submission) => Verdict::Submit(submission.to_bytes().into()),
            Err(fault) if has_lost_rights && fault.code == Code::Forbidden => {
                let advice = template::renewal(key);
                failure(&Fault::new(
                    fault.code,
                    format!("{}. If it needs an operator's rights, {advice}", fault.message),
                ))
            }
            Err(fault) => failure(&fault),
        };
        command(key.clone(), Change::Advance(self.advance, verdict))
    }
}

fn failure(fault: &Fault) -> Verdict {
    Verdict::Fail(fault.message.chars().take(ERROR_CHARS_MAX).collect())
}
