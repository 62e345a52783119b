//! Changes schedules and creates their tasks. Cron expressions are never evaluated here, because replicas of different
//! versions may have different time zone data.

use super::Machine;
use crate::base::error::Refusal;
use crate::records::command::{Command, Reply};
use crate::records::effect::Effects;
use crate::records::schedule::{
    Advance, Change, Definition, Fired, OWNER_SCHEDULES_MAX, SHARD_SCHEDULES_MAX, Schedule, ScheduleCommand,
    ScheduleKey, Verdict, Version,
};
use bytes::Bytes;
use moso_proto::Code;

/// Bounds of the pause after a failed submission, ms. It grows, because every attempt is a log entry.
const RETRY_MIN_MS: u64 = 10_000;
const RETRY_MAX_MS: u64 = 300_000;

impl Machine {
    pub fn schedule(&self, key: &ScheduleKey) -> Option<&Schedule> {
        self.schedules.get(key)
    }

    pub fn schedules(&self) -> impl Iterator<Item = &Schedule> {
        self.schedules.values()
    }

    pub fn schedules_from(&self, key: ScheduleKey) -> impl Iterator<Item = &Schedule> {
        self.schedules.range(key..).map(|(_, schedule)| schedule)
    }

    /// The schedules that are not paused, in the order of [`Schedule::wake_ms`].
    pub fn active_schedules(&self) -> impl Iterator<Item = &Schedule> {
        self.schedule_wakes.iter().map(|(_, key)| &self.schedules[key])
    }

    /// Whether the schedule must skip its periods because its previous task is live.
    pub fn is_overlapping(&self, schedule: &Schedule) -> bool {
        !schedule.definition.allows_overlap && self.task(schedule.last_task).is_some()
    }

    pub(super) fn change_schedule(&mut self, command: ScheduleCommand, effects: &mut Effects) -> Reply {
        let ScheduleCommand { key, change } = command;
        match (change, self.schedule(&key).cloned()) {
            (Change::Put(definition), None) => return self.create_schedule(key, definition),
            (Change::Put(definition), Some(old)) => self.redefine_schedule(old, definition),
            (Change::Pause | Change::Resume, None) => return Reply::Refused(key.not_found()),
            (Change::Pause, Some(old)) => self.store_schedule(Schedule { paused: true, ..old }),
            (Change::Resume, Some(old)) if old.paused => {
                self.store_schedule(Schedule { paused: false, after_ms: self.now_ms, wake_ms: 0, ..old });
            }
            (Change::Resume, Some(_)) => {}
            (Change::Remove, _) => self.remove_schedule(&key),
            (Change::Advance(advance, verdict), Some(old))
                if advance.version == old.version && (old.after_ms..=self.now_ms).contains(&advance.period_ms) =>
            {
                return self.advance_schedule(old, advance, verdict, effects);
            }
            (Change::Advance(..), _) => {
                let text = "the schedule has changed, or the period has not begun";
                return Reply::Refused(Refusal::new(Code::VersionMismatch, text));
            }
        }
        Reply::Done
    }

    fn create_schedule(&mut self, key: ScheduleKey, definition: Definition) -> Reply {
        let of_owner = self.schedules_from(ScheduleKey::new(&key.owner, ""));
        let of_owner = of_owner.take_while(|other| other.key.owner == key.owner).count();
        if of_owner >= OWNER_SCHEDULES_MAX || self.schedules.len() >= SHARD_SCHEDULES_MAX {
            let text = format!(
                "the shard for this name has {} schedules (the maximum is {SHARD_SCHEDULES_MAX}), of which {of_owner} \
                 belong to user {} (the maximum is {OWNER_SCHEDULES_MAX}): remove some, or choose another name",
                self.schedules.len(),
                key.owner
            );
            return Reply::Refused(Refusal::new(Code::TooLarge, text));
        }
        let version = Version { created_ms: self.now_ms, changes: 0 };
        self.store_schedule(Schedule { key, definition, version, after_ms: self.now_ms, ..Schedule::default() });
        Reply::Done
    }

    fn redefine_schedule(&mut self, mut old: Schedule, definition: Definition) {
        // The new definition has just been admitted, so an error is out of date and an open period is tried at once.
        if old.definition == definition && old.error.is_none() {
            return;
        }
        if old.definition.cron != definition.cron || old.definition.time_zone != definition.time_zone {
            (old.after_ms, old.fired) = (self.now_ms, Fired::default());
        }
        self.store_schedule(Schedule { definition, wake_ms: 0, error: None, ..old });
    }

    fn advance_schedule(
        &mut self,
        mut schedule: Schedule,
        advance: Advance,
        verdict: Verdict,
        effects: &mut Effects,
    ) -> Reply {
        let Advance { period_ms, missed, next_ms, .. } = advance;
        // No period lies between this time and the new period.
        let before_ms = if missed == 0 { schedule.after_ms } else { period_ms.saturating_sub(1) };
        (schedule.after_ms, schedule.wake_ms) = (period_ms, next_ms);
        schedule.missed_periods += u64::from(missed);
        let outcome = match verdict {
            Verdict::Wait => Ok(Reply::Done),
            Verdict::Fail(reason) => Err(reason),
            // The previous task may have been retried since the leader looked.
            Verdict::Submit(command) if !self.is_overlapping(&schedule) => self.submit_scheduled(command, effects),
            Verdict::Submit(_) | Verdict::Skip => {
                schedule.skipped_periods += 1;
                Ok(Reply::Done)
            }
        };
        match &outcome {
            Ok(Reply::Submitted { task, .. }) => {
                let continues = schedule.fired.until_ms(before_ms).is_some();
                schedule.fired.add(if continues { before_ms } else { period_ms }, period_ms);
                (schedule.last_task, schedule.last_period_ms, schedule.error) = (*task, period_ms, None);
                schedule.fired_periods += 1;
            }
            Ok(_) => {}
            Err(reason) => {
                let pause_ms = (self.now_ms - period_ms).clamp(RETRY_MIN_MS, RETRY_MAX_MS);
                (schedule.after_ms, schedule.wake_ms) = (before_ms, next_ms.min(self.now_ms.saturating_add(pause_ms)));
                schedule.error = Some((self.now_ms, reason.clone()));
            }
        }
        self.store_schedule(schedule);
        outcome.unwrap_or(Reply::Done)
    }

    fn submit_scheduled(&mut self, command: Bytes, effects: &mut Effects) -> Result<Reply, Box<str>> {
        let Ok(command @ (Command::Submit(_) | Command::SubmitWorkflow(_))) = Command::decode(command) else {
            return Err("the leader sent an invalid submission: this is a bug in moso".into());
        };
        match self.apply_command(command, effects) {
            // The text of a refusal may differ between versions, so it must not become part of the state.
            Reply::Refused(refusal) => Err(match refusal.code {
                Code::Busy => "the shard is full".into(),
                Code::TooLarge => "the task is too large, or its owner has reached user_tasks_max".into(),
                code => format!("the shard refused the task ({code}): submit it directly to see why").into(),
            }),
            reply => Ok(reply),
        }
    }

    /// Makes all schedules continue from the shard's time, which has just been set back.
    pub(super) fn set_back_schedules(&mut self) {
        for old in self.schedules().cloned().collect::<Vec<_>>() {
            self.store_schedule(Schedule { after_ms: old.after_ms.min(self.now_ms), wake_ms: 0, ..old });
        }
    }

    fn store_schedule(&mut self, mut schedule: Schedule) {
        let key = schedule.key.clone();
        self.remove_schedule(&key);
        schedule.version.changes += 1;
        self.schedules.insert(schedule);
        self.index_schedule(key);
    }

    fn remove_schedule(&mut self, key: &ScheduleKey) {
        if let Some(old) = self.schedules.remove(key) {
            self.schedule_wakes.remove(&(old.wake_ms, old.key));
        }
    }

    pub(super) fn index_schedule(&mut self, key: ScheduleKey) {
        let schedule = &self.schedules[&key];
        if !schedule.paused {
            self.schedule_wakes.insert((schedule.wake_ms, key));
        }
    }
}
