//! Moves the shard's time to that of each entry: see [`crate::records::time`].

use super::Machine;
use crate::base::limits::{EXPIRY_DOUBT_MS, FRESH_ID_MS, JUMP_MS};
use crate::records::effect::{Effects, Jump};
use crate::records::task::Task;
use crate::records::time::Jumps;
use moso_proto::step::Role;

impl Machine {
    pub fn jumps(&self) -> &Jumps {
        self.jumps.get(&()).unwrap_or(Jumps::NONE)
    }

    /// The time since which the shard has run for `span_ms`. Whatever happened before is surely that old.
    pub fn before_ms(&self, span_ms: u64) -> u64 {
        self.jumps().before_ms(self.now_ms, span_ms)
    }

    /// Whether the task's expiry date has passed, and not only by a recent leap.
    pub(crate) fn has_expired(&self, task: &Task) -> bool {
        task.expired(self.now_ms) && self.jumps().due_ms(task.expires_at_ms, EXPIRY_DOUBT_MS) <= self.now_ms
    }

    /// Whether a recent leap has skipped the task's expiry date. Its jobs must neither start nor be closed.
    pub fn may_have_expired(&self, task: &Task) -> bool {
        task.expired(self.now_ms) && !self.has_expired(task)
    }

    /// `false`: no task [may have expired](Self::may_have_expired).
    pub fn has_leapt_lately(&self) -> bool {
        self.jumps().leaps().last().is_some_and(|leap| self.now_ms.saturating_sub(leap.end) < EXPIRY_DOUBT_MS)
    }

    #[inline]
    pub(super) fn set_time(&mut self, time_ms: u64, effects: &mut Effects) {
        if time_ms.abs_diff(self.now_ms) <= JUMP_MS || !self.level.notes_jumps() {
            self.now_ms = self.now_ms.max(time_ms);
        } else {
            self.jump(time_ms, effects);
        }
    }

    #[cold]
    fn jump(&mut self, to_ms: u64, effects: &mut Effects) {
        let (mut jumps, from_ms) = (self.jumps().clone(), std::mem::replace(&mut self.now_ms, to_ms));
        effects.jump = Some(Jump { from_ms, to_ms });
        if to_ms > from_ms {
            jumps.leap(from_ms..to_ms);
            return self.jumps.insert(jumps);
        }
        self.move_records(|time_ms| jumps.moved_ms(time_ms, from_ms, to_ms));
        self.set_back_schedules();
        // If the floor stayed in the future, no client with a right clock could submit until then.
        if self.dedup_floor_ms > to_ms + JUMP_MS {
            jumps.forgotten_ms = jumps.forgotten_ms.max(self.dedup_floor_ms);
            self.dedup_floor_ms = to_ms.saturating_sub(FRESH_ID_MS);
        }
        jumps.set_back(from_ms, to_ms);
        self.jumps.insert(jumps);
    }

    /// Moves the times that live records have from the shard out of the future. Dates that users gave stay.
    fn move_records(&mut self, moved: impl Fn(u64) -> u64) {
        let now_ms = self.now_ms;
        let late = self.jobs.from(0).filter(|job| job.changed_ms.max(job.leased_ms).max(job.started_ms) > now_ms);
        for (seq, task) in late.map(|job| (job.seq, job.task)).collect::<Vec<_>>() {
            let task = self.tasks.live(task);
            let job = self.jobs.edit(seq).expect("just looked at");
            if job.ready_ms != task.not_before_ms || task.role == Some(Role::Watch) {
                job.ready_ms = moved(job.ready_ms);
            }
            self.tallies.change(job, |job| job.changed_ms = moved(job.changed_ms));
            (job.leased_ms, job.started_ms) = (moved(job.leased_ms), moved(job.started_ms));
        }
        let watch_ms = |task: &Task| if task.role == Some(Role::Watch) { task.not_before_ms } else { 0 };
        let newest_ms = |task: &Task| task.rest_end.map_or(0, |end| end.time_ms).max(task.created_ms);
        let late = self.tasks_from(0).filter(|task| newest_ms(task).max(watch_ms(task)) > now_ms);
        for seq in late.map(|task| task.seq).collect::<Vec<_>>() {
            let task = self.tasks.edit(seq).expect("just looked at");
            task.created_ms = moved(task.created_ms);
            task.rest_end.iter_mut().for_each(|end| end.time_ms = moved(end.time_ms));
            if task.role == Some(Role::Watch) {
                task.not_before_ms = moved(task.not_before_ms);
            }
        }
        let late = self.notices.values().filter(|notices| notices.since_ms > now_ms);
        for task in late.map(|notices| notices.task).collect::<Vec<_>>() {
            let notices = self.notices.edit(&task).expect("just looked at");
            notices.since_ms = moved(notices.since_ms);
        }
    }
}
