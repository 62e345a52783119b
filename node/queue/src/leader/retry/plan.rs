//! Answers a [`RetryCall`] from the records of a task and its ended jobs.

use super::{Amendment, ArchivedTask, Force, RetryCall, RetryReply};
use crate::ClassKey;
use crate::records::command::{Amend, RetryCommand, Revision};
use crate::records::job::EndedJob;
use crate::records::ranges::Ranges;
use crate::{Fault, Task};
use bytes::Bytes;
use moso_proto::{Code, JobState};
use std::ops::Range;

/// No read of the archive takes longer, ms.
const READ_MS_MAX: u64 = 60_000;

/// The parts of a shard's store that are read only once the jobs have been chosen.
pub trait Storage {
    fn body(&self, seq: u64) -> Result<Option<Bytes>, Fault>;
    /// The values of the rows with these keys.
    fn values(&self, keys: Range<Vec<u8>>) -> Result<Vec<Bytes>, Fault>;
}

/// Which of a step's jobs were read, and when.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// The position after the last of them.
    pub end: u32,
    pub now_ms: u64,
    /// When the shard's time was last set back.
    pub era_ms: u64,
}

impl Window {
    /// A clock that was ahead must not keep a job from being selected until its date has come.
    pub(crate) fn past_ms(self, ended_ms: u64) -> u64 {
        // A job may also have ended just after the time was read.
        if self.era_ms > 0 && ended_ms > self.now_ms + READ_MS_MAX { self.era_ms } else { ended_ms }
    }
}

impl RetryCall {
    /// Whether a task or step may have selected jobs. These can be in other queues and shares than their task.
    pub fn may_select(&self, step: &Task, class: &ClassKey) -> bool {
        let has_jobs =
            self.states.iter().any(|&state| step.counts[state as usize] > 0) || self.stale && step.stale() > 0;
        has_jobs && self.only.owner_and_kind(class)
    }

    pub(crate) fn selects(&self, ended: &EndedJob, step: &Task, window: Window) -> bool {
        let (seq, state) = (ended.job.seq, ended.job.state);
        let has_code = |code: i32| ended.report.exit_code == code || ended.report.errors.iter().any(|e| e.1 == code);
        if self.remakes {
            // A job that its owner has killed stays stale.
            return step.owes(seq) && state != JobState::Cancelled;
        }
        (self.jobs.is_empty() || self.jobs.contains(&seq))
            && (self.states.contains(&state) || self.finished.contains(&seq) || self.stale && step.is_stale(seq))
            && self.error.is_none_or(has_code)
            && self.ended_ms.contains(&window.past_ms(ended.ended_ms))
            && self.only.ended_job(ended)
    }
}

impl ArchivedTask {
    /// Returns the reply to a call, and the command that must be committed before it is sent.
    ///
    /// # Errors
    /// The amendment does not fit the task, or the storage has failed.
    pub fn plan(
        mut self,
        call: &RetryCall,
        amendment: Option<Amendment>,
        window: Window,
        storage: &impl Storage,
    ) -> Result<(RetryReply, Option<RetryCommand>), Fault> {
        if call.remakes {
            return self.plan_remake(call, window, storage);
        }
        let step = self.step().clone();
        let refused = self.remake(|job| call.selects(job, &step, window)).err();
        let (mut reply, retry) = self.next_batch(call, window, storage)?;
        // The next call reports the jobs from its own position on.
        reply.refused = refused.map(|(reason, mut jobs)| {
            jobs.retain(|&job| reply.next.is_none_or(|next| job < step.first() + u64::from(next)));
            (reason, jobs)
        });
        // A repeat must neither reopen a task that has ended since, nor undo a later change.
        let force = amendment
            .as_ref()
            .filter(|amendment| !self.has_applied(&amendment.amend))
            .map_or(Force::Never, |amendment| amendment.force);
        let amend = amendment.map(|amendment| amendment.amend);
        if force == Force::IfLive && !self.lives {
            return Err(Fault::new(Code::WrongState, "the task has ended: it can only be changed as part of a retry"));
        }
        if !step.array && amend.iter().flat_map(|amend| &amend.steps).any(|change| !change.body.is_empty()) {
            let text = "cannot change the task's command, because its jobs have different commands";
            return Err(Fault::new(Code::Invalid, text));
        }
        let is_forced = force != Force::Never && (self.lives || self.task.workflow.is_some());
        // Without a change, the command is a retry, which also lets a live downstream task read on.
        let mut amend = amend.filter(|amend| force != Force::Always || *amend != Amend::default()).map(Box::new);
        // Most retries concern neither outputs nor a goal, and their commands stay small.
        if !retry.outputs.is_empty() || !retry.jobs.is_empty() && step.reached_goal() > 0 {
            amend.get_or_insert_default().revision.get_or_insert_default();
        }
        let is_proposed = !call.dry_run && (is_forced || !retry.jobs.is_empty());
        Ok((reply, is_proposed.then_some(RetryCommand { amend, ..retry })))
    }

    /// Reruns the owed jobs of a window, and gives up on those that cannot run, so that their task can end.
    fn plan_remake(
        mut self,
        call: &RetryCall,
        window: Window,
        storage: &impl Storage,
    ) -> Result<(RetryReply, Option<RetryCommand>), Fault> {
        let step = self.step().clone();
        let is_due = self.lives && self.task.steps().is_some_and(|steps| steps.may_remake(&step));
        let Some(mut owed) = step.revised().filter(|_| is_due).map(|revised| revised.owed.clone()) else {
            return Ok((RetryReply { now_ms: window.now_ms, ..RetryReply::default() }, None));
        };
        let ended = Vec::from_iter(self.jobs.keys().chain(self.finished.keys()).copied());
        // Too many jobs may be running again already. Then the others stay owed.
        let must_wait = self.remake(|job| call.selects(job, &step, window)).is_err();
        let (mut reply, retry) = self.next_batch(call, window, storage)?;
        let covered = call.from..reply.next.unwrap_or(step.jobs);
        let settled: Ranges = match step.is_live() {
            true if must_wait => Ranges::default(),
            true => {
                ended.into_iter().filter(|at| covered.contains(at) && owed.contains(*at)).map(|at| at..at + 1).collect()
            }
            // This includes the jobs whose records have expired.
            false => covered.clone().into(),
        };
        owed.remove(0..covered.end);
        reply.next = owed.iter().next().map(|range| range.start);
        let is_proposed = !settled.is_empty() || !retry.jobs.is_empty();
        let revision = Some(Revision { settled: Some(settled), ..Revision::default() });
        let amend = Some(Box::new(Amend { revision, ..Amend::default() }));
        Ok((reply, is_proposed.then_some(RetryCommand { amend, ..retry })))
    }

    fn has_applied(&self, amend: &Amend) -> bool {
        let build = self.task.steps().and_then(|steps| steps.build);
        build.zip(amend.build_request).is_some_and(|(build, request)| build.has_build_request(request))
    }

    /// Chooses as many jobs as fit into one command.
    fn next_batch(
        &self,
        call: &RetryCall,
        window: Window,
        storage: &impl Storage,
    ) -> Result<(RetryReply, RetryCommand), Fault> {
        let step = self.step();
        let seqs = |positions: &[u32]| positions.iter().map(|&at| step.first() + u64::from(at)).collect();
        let next = (window.end < step.jobs).then_some(window.end);
        let mut reply = RetryReply { now_ms: window.now_ms, next, ..RetryReply::default() };
        let (chosen, mut retry, count) = loop {
            let chosen = self.choose(&reply.gone, |job| call.selects(job, step, window));
            let (retry, count, gone) =
                self.command(&chosen.jobs, call.attempts, &call.actor, |seq| storage.body(seq))?;
            if gone.is_empty() {
                break (chosen, retry, count);
            }
            reply.gone.extend(gone);
        };
        (reply.jobs, reply.blocked) = (seqs(&chosen.jobs), seqs(&chosen.blocked));
        if call.dry_run || count == 0 {
            for ended in chosen.jobs.iter().filter_map(|at| self.jobs.get(at)) {
                reply.priorities.add(ended.key.share, ended.job.priority);
            }
            return Ok((reply, retry));
        }
        self.find_outputs(&mut retry, |keys| storage.values(keys))?;
        reply.jobs.truncate(count);
        if let Some(&next) = chosen.jobs.get(count) {
            // In a task whose jobs may depend on each other, the next call selects from the start again.
            reply.next = Some(if step.array { next } else { 0 });
            if !step.array {
                (reply.blocked, reply.gone) = Default::default();
            }
        }
        Ok((reply, retry))
    }
}
