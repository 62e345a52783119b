//! Checks that no period of a schedule gets two tasks.

use crate::Env;
use crate::ensure_that;
use crate::violation::Check;
use moso_queue::records::schedule::{Change, ScheduleKey, Verdict};
use moso_queue::{Command, Machine, Reply};
use std::collections::{BTreeMap, BTreeSet};

/// The periods for which each schedule of a shard has created a task.
#[derive(Default)]
pub struct Periods(BTreeMap<ScheduleKey, BTreeSet<u64>>);

impl Periods {
    /// Checks a command that `machine` has applied.
    pub fn applied(&mut self, env: &mut Env, machine: &Machine, command: &Command, reply: &Reply) -> Check {
        let Command::Schedule(command) = command else { return Ok(()) };
        match (&command.change, reply) {
            (Change::Remove, _) => drop(self.0.remove(&command.key)),
            (Change::Advance(advance, Verdict::Submit(_)), &Reply::Submitted { task, repeated, .. }) => {
                env.cover.count("schedules: fired");
                if machine.jumps().era() > 0 {
                    env.cover.count("schedules: fired after a clock correction");
                }
                let periods = self.0.entry(command.key.clone()).or_default();
                ensure_that!("one task per period", periods.insert(advance.period_ms), "{advance:?}");
                ensure_that!("no task before its period", advance.period_ms <= machine.now_ms(), "{advance:?}");
                let schedule = machine.schedule(&command.key);
                let is_recorded = schedule.is_some_and(|schedule| {
                    !schedule.paused && (schedule.last_task, schedule.fired_periods) == (task, periods.len() as u64)
                });
                let is_created = !repeated && machine.task(task).is_some();
                ensure_that!("a schedule advances with its task", is_recorded && is_created, "{schedule:?}");
            }
            (Change::Advance(..), Reply::Refused(_)) => env.cover.count("schedules: stale decisions"),
            _ => {}
        }
        Ok(())
    }
}
