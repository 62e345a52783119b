//! What workers say about running attempts. Only the leader knows it, so it is logged before an attempt is ended without
//! its worker, and now and then for long ones.

use super::Jobs;
use crate::core::Core;
use crate::limits::{PROGRESS_EVERY_MS, PROGRESS_JOBS_MAX};
use crate::machine::Priority;
use moso_queue::Job;
use moso_queue::records::command::{Action, Command, Target, is_action};
use moso_queue::records::job::Progress;

impl<T> Core<Jobs, T> {
    /// Records the progress of running jobs, after their [`heartbeat`](Self::heartbeat).
    pub fn measured(&mut self, session: u64, measured: impl IntoIterator<Item = Progress>) {
        let (jobs, mut due) = (&mut self.machine.jobs, Vec::new());
        for progress in measured {
            let held = |job: &&Job| job.attempt == progress.attempt && (session == 0 || job.session == session);
            let Some(job) = jobs.job(progress.seq).filter(held) else { continue };
            let logged_ms = jobs.logged_progress(job).map_or(job.leased_ms, |logged| logged.heartbeat_ms);
            if progress.heartbeat_ms.abs_diff(logged_ms) >= PROGRESS_EVERY_MS {
                due.push(job.seq);
            }
            jobs.set_progress(progress);
        }
        if self.room(Priority::Low).is_ok() {
            self.log_progress(due);
        }
    }

    /// Logs the progress of the jobs that this encoded command kills, if it does. A kill may not wait for their workers.
    pub fn log_progress_before(&mut self, command: &[u8]) {
        if is_action(command)
            && let Ok(Command::Act { action: Action::Kill(_), targets, .. }) = Command::decode(command.to_vec().into())
        {
            self.log_progress(targets.iter().filter_map(|target| match target {
                Target::Job(seq) => Some(*seq),
                Target::Rest(_) | Target::Whole(_) | Target::Range(..) => None,
            }));
        }
    }

    /// Logs what the workers of these jobs have said, if anything.
    pub fn log_progress(&mut self, seqs: impl IntoIterator<Item = u64>) {
        let jobs = &self.machine.jobs;
        if !self.serves() {
            return;
        }
        let said: Vec<_> = seqs.into_iter().filter_map(|seq| jobs.jobs().progress(jobs.job(seq)?).cloned()).collect();
        for some in said.chunks(PROGRESS_JOBS_MAX) {
            let command = Command::Progress(some.to_vec()).to_bytes();
            self.gather(command.len(), false, None, |entry| entry.push(&command));
        }
    }
}
