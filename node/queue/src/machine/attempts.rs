//! Keeps the attempts that the records of ended jobs do not tell of.

use super::Machine;
use crate::machine::tables::Logged;
use crate::records::command::Reply;
use crate::records::effect::Effects;
use crate::records::job::{Attempt, EndedJob, EndedRest, Job, Progress, Reason, Report, StepOf};
use moso_proto::{JobState, pilot};
use std::ops::Range;
use std::sync::Arc;

impl Machine {
    /// What the worker of a running job has last said, as far as this replica knows.
    pub fn progress(&self, job: &Job) -> Option<Progress> {
        let logged = self.logged_progress(job).filter(|_| job.state.is_leased()).cloned();
        logged.into_iter().chain(self.jobs.progress(job).cloned()).reduce(|mut progress, later| {
            progress.update(later);
            progress
        })
    }

    /// The part of that which all replicas know.
    pub fn logged_progress(&self, job: &Job) -> Option<&Progress> {
        self.logged.get(&job.seq).map(|logged| &logged.progress).filter(|progress| progress.attempt == job.attempt)
    }

    pub(super) fn log_progress(&mut self, all: Vec<Progress>) -> Reply {
        for later in all {
            let runs = |job: &&Job| job.state.is_leased() && job.attempt == later.attempt;
            if let Some(job) = self.jobs.get(later.seq).filter(runs).filter(|_| self.level.keeps_attempts()) {
                let mut progress = self.logged_progress(job).cloned().unwrap_or_default();
                progress.update(later);
                self.logged.insert(Logged { progress, lost_at: None });
            }
        }
        Reply::Done
    }

    /// Keeps an attempt after which the job goes on. It is called while the job still has its lease.
    pub(super) fn keep_attempt(
        &mut self,
        job: &Job,
        (reason, is_counted): (Reason, bool),
        report: &Report,
        effects: &mut Effects,
    ) {
        if !self.level.keeps_attempts() {
            return;
        }
        let given_back = matches!(reason, Reason::Released | Reason::Unheld | Reason::Postponed);
        let state = if given_back { JobState::Closed } else { JobState::Failed };
        let mut progress = self.take_progress(job);
        let attempt = with_progress(self.end_of(job, (state, reason), report), &progress);
        let EndedJob { key, worker, report, .. } = &attempt.end;
        // After `Unheld` too: the worker may have read the lease just after it said that it holds no more.
        // Likewise a pilot may still report if the server has ended its attempt.
        let is_by_server = report.errors.first().is_some_and(|(source, ..)| **source == *pilot::SERVER);
        if is_by_server || !matches!(reason, Reason::WorkerFailed | Reason::Released | Reason::Postponed) {
            progress.used.cpu_ms = report.cpu_ms;
            self.logged.insert(Logged { progress, lost_at: Some((key.queue, (**worker).into())) });
        }
        if has_run(job, report) || !given_back {
            keep(Attempt { is_counted: is_counted && !given_back, ..attempt }, effects);
        }
    }

    /// Keeps a result that comes while the job waits for its next attempt. The repeat of a failure changes nothing.
    pub(super) fn keep_late(&mut self, seq: u64, state: JobState, report: &Report, effects: &mut Effects) {
        let job = self.jobs.get(seq).expect("the caller holds a live job");
        let was_lost = self.logged_progress(job).is_some();
        if !self.level.keeps_attempts() || !(was_lost || state == JobState::Finished) {
            return;
        }
        let reason = match state {
            JobState::Finished => Reason::None,
            JobState::Closed => Reason::Released,
            _ => Reason::WorkerFailed,
        };
        let mut end = self.end_of(job, (state, reason), report);
        let Logged { progress, lost_at } = self.logged.remove(&seq).filter(|_| was_lost).unwrap_or_default();
        if let Some((queue, worker)) = lost_at {
            (Arc::make_mut(&mut end.key).queue, end.worker) = (queue, worker.into());
        }
        let late_after_cpu_ms = Some(progress.used.cpu_ms);
        keep(Attempt { late_after_cpu_ms, is_counted: false, ..with_progress(end, &progress) }, effects);
    }

    /// Completes the record of a job that ends, and keeps its attempt if that record cannot stand for it.
    #[inline]
    pub(super) fn keep_last(&mut self, end: &mut EndedJob, was_leased: bool, effects: &mut Effects) {
        let is_plain = was_leased && end.job.leased_ms >= end.job.ready_ms && !self.logged.contains_key(&end.job.seq);
        if is_plain || !self.level.keeps_attempts() {
            return;
        }
        let progress = self.take_progress(&end.job);
        if was_leased {
            let attempt = with_progress(end.clone(), &progress);
            end.report.clone_from(&attempt.end.report);
            if progress.heartbeat_ms == 0 && end.job.leased_ms >= end.job.ready_ms {
                return;
            }
            keep(attempt, effects);
        }
        end.job.ttl_ms = 0;
    }

    /// Keeps the end and the last attempt of a job that runs again, and so loses its record.
    pub(super) fn keep_earlier(&self, end: EndedJob, effects: &mut Effects) {
        if self.level.tracks_history() {
            let record = effects.record_of(&end);
            effects.earlier_ends.push((end.job.seq, end.ended_ms, record));
        }
        if self.level.keeps_attempts() && end.has_attempt() {
            keep(Attempt::of(end), effects);
        }
    }

    /// Keeps for the history that these jobs of an array have just ended without a record.
    pub(super) fn keep_rest(&self, seq: u64, jobs: Vec<Range<u64>>, effects: &mut Effects) {
        let task = self.tasks.live(seq);
        let first = EndedJob {
            job: task.unmade(jobs[0].start),
            key: self.classes.get(task.class).key.clone(),
            created_ms: task.created_ms,
            ended_ms: self.now_ms,
            worker: Default::default(),
            report: Report::default(),
            step: task.role.map(|role| StepOf { workflow: self.number_of(&task), role }),
        };
        let record = effects.record(|out| EndedRest { jobs, first }.encode(out));
        effects.ended_rests.push((seq, self.now_ms, record));
    }

    fn take_progress(&mut self, job: &Job) -> Progress {
        let logged = self.logged.remove(&job.seq).map(|logged| logged.progress);
        let none = || Progress { seq: job.seq, attempt: job.attempt, ..Progress::default() };
        logged.filter(|progress| progress.attempt == job.attempt).unwrap_or_else(none)
    }

    /// The record that a live job would have if it ended now.
    fn end_of(&self, job: &Job, (state, reason): (JobState, Reason), report: &Report) -> EndedJob {
        let task = self.tasks.live(job.task);
        let mut job = Job { state, reason, changed_ms: self.now_ms, ..job.clone() };
        for time_ms in [&mut job.ready_ms, &mut job.leased_ms, &mut job.started_ms] {
            *time_ms = self.jumps().caught_up_ms(*time_ms);
        }
        EndedJob {
            key: self.classes.get(job.class).key.clone(),
            created_ms: task.created_ms,
            ended_ms: self.now_ms,
            worker: self.holders.name(job.session),
            report: report.clone(),
            step: task.role.map(|role| StepOf { workflow: self.number_of(&task), role }),
            job,
        }
    }
}

/// An attempt whose report is completed by what its worker had said before.
fn with_progress(mut end: EndedJob, progress: &Progress) -> Attempt {
    let Report { cpu_ms, memory_peak_kib, .. } = &mut end.report;
    for (reported, earlier) in [(cpu_ms, progress.used.cpu_ms), (memory_peak_kib, progress.used.memory_peak_kib)] {
        if *reported == 0 {
            *reported = earlier;
        }
    }
    Attempt { heartbeat_ms: progress.heartbeat_ms, log_url: progress.log_url.clone(), ..Attempt::of(end) }
}

fn keep(mut attempt: Attempt, effects: &mut Effects) {
    // A value is only ever read from the record of the job.
    attempt.end.report.drop_value();
    let record = effects.record(|out| attempt.encode(out));
    effects.attempts.push((attempt.end.job.seq, attempt.end.ended_ms, record));
}

/// Whether a job's current attempt has begun, by its record or its worker's report.
pub(super) fn has_run(job: &Job, report: &Report) -> bool {
    job.started_ms > 0 || report.started_ms > 0 || report.cpu_ms > 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::command::{Command, JobResult, Outcome, Submit};
    use crate::records::job::Value;

    #[test]
    fn only_the_record_of_the_job_has_the_value() {
        let (mut machine, mut effects) = (Machine::new(moso_proto::ShardId(1)), Effects::default());
        (machine.level.0, machine.now_ms) = (moso_proto::level::LEVEL, 1_000);
        machine.apply_command(Command::Submit(Submit { array: 1, ..Submit::default() }.into()), &mut effects);
        let report = Report { cpu_ms: 1, value: Some(Value::Bytes("value".into())), ..Report::default() };
        for (attempt, outcome) in [(1, Outcome::Postponed { delay_ms: 0 }), (2, Outcome::Finished)] {
            machine.lease((7, "w"), 1_000, attempt, 0, &[2], &mut effects);
            let result = JobResult { seq: 2, attempt, outcome, report: Some(Box::new(report.clone())), then: None };
            machine.results(7, vec![result], &mut effects);
        }
        assert_eq!(Attempt::decode(2, effects.attempts[0].2.clone()).unwrap().end.report.value, None);
        assert_eq!(EndedJob::decode(2, effects.ended_jobs[0].2.clone()).unwrap().report, report);
    }
}
