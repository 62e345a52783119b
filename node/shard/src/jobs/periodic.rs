//! A shard leader's periodic tasks: probing its quorum, expiring leases, waking jobs, and finding timeouts.

use super::Jobs;
use super::timeouts::TimedOut;
use crate::core::Core;
use crate::limits::{SWEEP_JOBS_MIN, SWEEP_PARTS};
use crate::machine::Priority;
use moso_queue::base::limits::{COMMAND_JOBS_MAX, DEDUP_WINDOW_MS, JUMP_MS};
use moso_queue::records::command::Command;

/// Even starved nodes expire a lease this long after its end, ms. By default, its worker has given up the job by then.
const STARVED_MS_MAX: u64 = 3_600_000;

/// Called with every tick, on followers too. `now_ms` is monotonic, `wall_ms` Unix time.
pub(super) fn tick<T>(core: &mut Core<Jobs, T>, now_ms: u64, wall_ms: u64) {
    let stalled = core.quorum.turn(now_ms);
    let is_starved = core.machine.is_starved;
    let Jobs { jobs, leading, .. } = &mut core.machine;
    let Some(leading) = leading else { return };
    let passed_ms = now_ms.saturating_sub(leading.tick_ms);
    if stalled || is_starved {
        leading.deaf_ms += passed_ms;
    }
    if !is_starved && leading.deaf_ms > 0 {
        leading.leases.stalled(jobs, std::mem::take(&mut leading.deaf_ms), now_ms);
    }
    let time_ms = leading.clock.tick(jobs, passed_ms, wall_ms);
    // Nothing may be decided by the new time before the shard has noted that it jumped.
    let jumps = time_ms.abs_diff(jobs.now_ms()) > JUMP_MS;
    leading.tick_ms = now_ms;
    let second = now_ms >= leading.second_ms + 1_000;
    core.probe(now_ms);
    core.expire(now_ms, time_ms);
    if jumps {
        if !core.has_batches() {
            core.propose(&Command::Prune { below_ms: 0 }, None);
        }
        return;
    }
    core.wake(time_ms);
    core.judge();
    if second {
        core.each_second(now_ms, wall_ms);
        core.take_back_unheld();
        core.sweep(time_ms);
    }
}

/// All but [`Core::expire`] and [`Core::take_back_unheld`] require that this replica leads, which `tick` has checked.
impl<T> Core<Jobs, T> {
    fn expire(&mut self, now_ms: u64, time_ms: u64) {
        if !self.quorum.valid(now_ms) || self.room(Priority::High).is_err() {
            return;
        }
        let Jobs { jobs, leading, policy, is_starved, .. } = &mut self.machine;
        let Some(leading) = leading else { return };
        let expired = leading.leases.expired(jobs, now_ms, policy.expiry, |job| {
            *is_starved && now_ms < job.beat_ms + u64::from(job.ttl_ms) + STARVED_MS_MAX
                || policy.downtimes.protect(jobs, job, time_ms)
        });
        self.machine.reserve(&expired);
        self.log_progress(expired.iter().map(|&(seq, _)| seq));
        for jobs in expired.chunks(COMMAND_JOBS_MAX) {
            self.propose(&Command::Expire { jobs: jobs.to_vec() }, None);
        }
    }

    fn wake(&mut self, time_ms: u64) {
        let Some(leading) = &mut self.machine.leading else { return };
        // The command will carry this time or a later one, so jobs due here are still due when it is applied.
        // After a jump, the timers are set again.
        let jobs = leading.due(time_ms, COMMAND_JOBS_MAX);
        if !jobs.is_empty() {
            self.propose(&Command::Wake { jobs }, None);
        }
    }

    fn judge(&mut self) {
        let Jobs { jobs, leading: Some(leading), .. } = &mut self.machine else { return };
        for (task, step) in leading.judge(jobs) {
            self.propose(&Command::Plan { task, step }, None);
        }
    }

    fn each_second(&mut self, now_ms: u64, wall_ms: u64) {
        let Jobs { jobs, leading, .. } = &mut self.machine;
        let Some(leading) = leading else { return };
        leading.second_ms = now_ms;
        leading.ready.tidy(jobs);
        let phases = std::mem::take(&mut leading.phases);
        let prune = now_ms >= leading.pruned_ms + 60_000;
        if prune {
            leading.pruned_ms = now_ms;
        }
        for jobs in phases.chunks(COMMAND_JOBS_MAX) {
            self.propose(&Command::Phase { jobs: jobs.to_vec() }, None);
        }
        if prune {
            self.propose(&Command::Prune { below_ms: wall_ms.saturating_sub(DEDUP_WINDOW_MS) }, None);
        }
    }

    /// Revokes leases that never reached their workers.
    fn take_back_unheld(&mut self) {
        if self.room(Priority::High).is_err() {
            return;
        }
        let Jobs { jobs, leading, .. } = &mut self.machine;
        let Some(leading) = leading else { return };
        for (session, leases) in leading.settlements.take_unheld(jobs) {
            self.machine.reserve(&leases);
            for jobs in leases.chunks(COMMAND_JOBS_MAX) {
                self.propose(&Command::Unheld { session, jobs: jobs.to_vec() }, None);
            }
        }
    }

    /// Checks the next batch of jobs for timeouts.
    fn sweep(&mut self, time_ms: u64) {
        let Jobs { jobs, leading, policy, is_starved, .. } = &mut self.machine;
        let Some(leading) = leading else { return };
        let part = (jobs.jobs().len() / SWEEP_PARTS).max(SWEEP_JOBS_MIN);
        let mut late: Vec<TimedOut> = Vec::new();
        let mut seen = 0;
        let mut last = 0;
        for job in jobs.jobs().from(leading.sweep_from).take(part) {
            seen += 1;
            last = job.seq;
            if *is_starved && job.state.is_leased() {
                continue;
            }
            late.extend(
                policy.timeouts.check(jobs, job, time_ms).filter(|_| !policy.downtimes.protect(jobs, job, time_ms)),
            );
        }
        leading.sweep_from = if seen < part { 0 } else { last + 1 };
        leading.sweep_arrays_from = policy.timeouts.check_arrays(jobs, leading.sweep_arrays_from, time_ms, &mut late);
        late.sort_by_key(|l| (l.fail, l.code, l.seq));
        self.log_progress(late.iter().map(|l| l.seq));
        for group in late.chunk_by(|a, b| (a.fail, a.code) == (b.fail, b.code)) {
            for jobs in group.chunks(COMMAND_JOBS_MAX) {
                let jobs = jobs.iter().map(|l| (l.seq, l.state, l.changed_ms)).collect();
                self.propose(&Command::TimeOut { jobs, fail: group[0].fail, code: group[0].code }, None);
            }
        }
    }
}
