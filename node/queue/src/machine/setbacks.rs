//! Counts a job's returns and lost workers, which decide how long it waits and whether it is held.

use super::Machine;
use crate::base::limits::{NOT_STARTED_MAX, NOT_STARTED_MS_MIN, RETURN_WAIT_MS_MAX, RETURNS_LOGGED_MAX};
use crate::machine::tables::{FailedStarts, Setbacks};
use crate::records::command::{Action, Outcome};
use crate::records::effect::Effects;
use crate::records::job::{Job, Reason, Report};
use moso_proto::JobState;

impl Machine {
    pub fn setbacks(&self, seq: u64) -> Option<&Setbacks> {
        self.setbacks.get(&seq)
    }

    pub(super) fn ignored_leases(&self, seq: u64) -> u32 {
        self.setbacks(seq).map_or(0, |setbacks| setbacks.ignored)
    }

    /// Allows another lease in place of one that is given back. Returns how long the job must wait, ms.
    pub(super) fn note_return(&mut self, seq: u64, outcome: Outcome, report: &Report) -> u64 {
        let most = self.level.leases_max();
        let job = self.jobs.edit(seq).expect("the caller holds a live job");
        job.last_attempt = (job.last_attempt + 1).min(most);
        let held_ms = self.now_ms.saturating_sub(job.leased_ms);
        let asked_ms = if let Outcome::Postponed { delay_ms } = outcome { u64::from(delay_ms) } else { 0 };
        let Some(setbacks) = self.edit_setbacks(seq) else { return asked_ms };
        setbacks.ignored += 1;
        match outcome {
            Outcome::Postponed { .. } => {
                setbacks.forget_returns();
                setbacks.lost_workers = 0;
                setbacks.postponements += 1;
                return asked_ms;
            }
            Outcome::NotStarted => {
                setbacks.obstacle = report.errors.first().map(|(_, _, text)| text.clone()).unwrap_or_default();
            }
            // It has run for a while, for example up to a checkpoint.
            _ if held_ms >= RETURN_WAIT_MS_MAX => {
                setbacks.forget_returns();
                setbacks.lost_workers = 0;
                return 0;
            }
            Outcome::Declined => {}
            _ => return 0,
        }
        setbacks.returns += 1;
        setbacks.interval_ms().saturating_sub(held_ms)
    }

    /// Whether so many of the job's attempts have ended in this way that no more of them are recorded.
    pub(super) fn is_too_frequent_to_log(&self, seq: u64, outcome: Outcome) -> bool {
        self.setbacks(seq).is_some_and(|so_far| match outcome {
            Outcome::Declined | Outcome::NotStarted => so_far.returns > RETURNS_LOGGED_MAX,
            Outcome::Postponed { .. } => so_far.postponements > RETURNS_LOGGED_MAX,
            _ => false,
        })
    }

    /// Whether other jobs of a live job's task are running.
    pub(crate) fn others_run(&self, job: &Job) -> bool {
        self.tasks.live(job.task).counts[JobState::Running as usize] > u32::from(job.state == JobState::Running)
    }

    /// Holds all jobs of a task that no worker can start. Holding them one by one would take so long that a large task
    /// could keep workers from other work for days.
    pub(super) fn note_failed_start(&mut self, seq: u64, effects: &mut Effects) {
        let job = self.jobs.get(seq).expect("the caller holds a live job");
        let (task, now_ms) = (job.task, self.now_ms);
        let others_run = self.others_run(job);
        let before = self.failed_starts.remove(&task);
        if others_run || !self.level.counts_setbacks() {
            return;
        }
        let (count, since_ms) =
            before.map_or((1, now_ms), |before| (before.count.saturating_add(1), before.since_ms.min(now_ms)));
        if count < NOT_STARTED_MAX || self.jumps().passed_ms(since_ms, now_ms) < NOT_STARTED_MS_MIN {
            return self.failed_starts.insert(FailedStarts { task, count, since_ms });
        }
        // Everybody can read this, so it does not quote the worker.
        let why = format!(
            "workers failed {count} times to start jobs of its task, and `moso job {}` shows why",
            self.shard.id(seq)
        );
        let hold = Action::Hold(why.into());
        for job in self.jobs_of(task).map(|job| job.seq).collect::<Vec<_>>() {
            // It is refused only for jobs that are held already, or will not run again.
            let _ = self.act_on_job(job, &hold, "moso", effects);
        }
        if self.act_on_rest(task, &hold, effects).is_ok_and(|jobs| jobs > 0) {
            self.log_rest(task, &hold, "moso", effects);
        }
    }

    /// Lets the retry policy start afresh for a job that runs again.
    pub(super) fn note_retry(&mut self, seq: u64, leases: u32) {
        if leases > 0
            && let Some(setbacks) = self.edit_setbacks(seq)
        {
            setbacks.ignored = leases;
        }
    }

    /// Notes an attempt that has failed or was lost.
    pub(super) fn note_failure(&mut self, seq: u64, reason: Reason) {
        let is_lost = reason == Reason::LostHeartbeat;
        if let Some(setbacks) = if is_lost { self.edit_setbacks(seq) } else { self.setbacks.edit(&seq) } {
            setbacks.forget_returns();
            setbacks.lost_workers = if is_lost { setbacks.lost_workers + 1 } else { 0 };
        }
    }

    /// Creates the record if the job has none. `None`: the shard's level has no such records.
    fn edit_setbacks(&mut self, seq: u64) -> Option<&mut Setbacks> {
        if self.level.counts_setbacks() && !self.setbacks.contains_key(&seq) {
            self.setbacks.insert(Setbacks { seq, ..Setbacks::default() });
        }
        self.setbacks.edit(&seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::command::{Command, JobResult, Submit};

    #[test]
    fn postponing_uses_no_attempts_and_leaves_a_bounded_log() {
        let (mut machine, mut effects) = (Machine::new(moso_proto::ShardId(1)), Effects::default());
        (machine.level.0, machine.now_ms) = (moso_proto::level::LEVEL, 1_000);
        machine.apply_command(Command::Submit(Submit { array: 1, ..Submit::default() }.into()), &mut effects);
        let report = Some(Box::new(Report { cpu_ms: 1, ..Report::default() }));
        for attempt in 1..=2 * crate::base::limits::ATTEMPTS_MAX {
            effects.clear();
            machine.lease((7, "w"), 1_000, attempt, 0, &[2], &mut effects);
            let outcome = Outcome::Postponed { delay_ms: 0 };
            let result = JobResult { seq: 2, attempt, outcome, report: report.clone(), then: None };
            machine.results(7, vec![result], &mut effects);
            let job = machine.job(2).unwrap();
            assert_eq!((job.state, job.last_attempt - attempt), (JobState::Activated, 3));
            assert_eq!([effects.changes.is_empty(), effects.attempts.is_empty()], [attempt > RETURNS_LOGGED_MAX; 2]);
        }
    }
}
