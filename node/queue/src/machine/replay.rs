//! The rules of `apply` that depend on the shard's level.
//!
//! A leader logs [`LEVEL`](moso_proto::level::LEVEL) before anything else, so all of these rules hold for new entries.
//! But the log of an earlier release may end with entries that some replicas have applied and others have not, and they
//! must have the effect that they had there. So never change or remove a condition, however harmless it looks. Do not
//! add one either: a new rule is a new command or field. `scripts/replay` pins the effects.

use crate::base::limits::{ATTEMPTS_MAX, LEASES_MAX};
use crate::records::setting::TaskSetting;

/// The level that a shard's log has reached; 0: it has not recorded one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Level(pub u32);

impl Level {
    pub fn raise(&mut self, level: u32) {
        self.0 = self.0.max(level);
    }

    /// Commands for tasks with steps were proposed once the cluster had level 8, which the shard may not have logged yet.
    pub fn raise_for_steps(&mut self) {
        self.raise(8);
    }

    /// The highest attempt number that a job can have.
    pub fn leases_max(self) -> u32 {
        if self.counts_setbacks() { LEASES_MAX } else { ATTEMPTS_MAX }
    }

    /// Whether [`Update::Set`](crate::records::command::Update::Set) can change this setting.
    pub fn can_set(self, setting: &TaskSetting) -> bool {
        self.0 >= if matches!(setting, TaskSetting::MaxRunning(_)) { 9 } else { 10 }
    }

    /// Ended jobs can run again.
    pub fn retries_jobs(self) -> bool {
        self.0 >= 4
    }

    /// An action on array jobs without a record is written to the status log.
    pub fn logs_unmade_jobs(self) -> bool {
        self.0 >= 4
    }

    /// Array jobs without a record remember since when they have their state, and can time out.
    pub fn dates_unmade_jobs(self) -> bool {
        self.0 >= 4
    }

    /// A leased job can be held or finished.
    pub fn holds_leased_jobs(self) -> bool {
        self.0 >= 4
    }

    /// A job that goes from `sent` straight to `running` has started when it was leased.
    pub fn starts_with_lease(self) -> bool {
        self.0 >= 4
    }

    /// An attempt whose worker was lost does not count.
    pub fn spares_lost_attempts(self) -> bool {
        self.0 >= 5
    }

    /// An array reserves numbers for more jobs.
    pub fn reserves_numbers(self) -> bool {
        self.0 >= 6
    }

    /// When scouts fail, jobs that an owner had released stop waiting for them.
    pub fn frees_spared_jobs(self) -> bool {
        self.0 >= 7
    }

    /// The shard records on which day each queue was last used.
    pub fn notes_queue_use(self) -> bool {
        self.0 >= 8
    }

    /// Jumps of the shard's time are recorded, and can set it back.
    pub fn notes_jumps(self) -> bool {
        self.0 >= 8
    }

    /// Submissions are forgotten only once the shard has run for long enough, whatever the command says.
    pub fn prunes_by_age(self) -> bool {
        self.0 >= 8
    }

    /// A job that runs again in the millisecond of its end advances the time.
    pub fn separates_ends(self) -> bool {
        self.0 >= 8
    }

    /// Every attempt has a record, with the progress that its worker reported.
    pub fn keeps_attempts(self) -> bool {
        self.0 >= 8
    }

    /// The body type is a part of a job's class.
    pub fn classes_have_body_type(self) -> bool {
        self.0 >= 8
    }

    /// Scouts set all needs of the other jobs, in proportion to their input, and not only the memory.
    pub fn learns_from_scouts(self) -> bool {
        self.0 >= 8
    }

    /// After an attempt that lacked a resource, the next one gets more, as far as the leader has found workers for it.
    pub fn raises_needs(self) -> bool {
        self.0 >= 8
    }

    /// A job avoids a queue that has given it back, or that was at fault.
    pub fn avoids_faulty_queues(self) -> bool {
        self.0 >= 8
    }

    /// A change of a task's cores or group reaches a leased job only with its next attempt.
    pub fn amends_next_attempt(self) -> bool {
        self.0 >= 8
    }

    /// The shard counts how often a job was returned or lost, and how often the jobs of a task could not start.
    pub fn counts_setbacks(self) -> bool {
        self.0 >= 9
    }

    /// A task counts the failures since its last success, also those that are retried.
    pub fn counts_failure_runs(self) -> bool {
        self.0 >= 9
    }

    /// A task remembers that its jobs' memory is only the estimate of its scouts.
    pub fn keeps_estimates(self) -> bool {
        self.0 >= 9
    }

    /// A task that is reopened is recorded, so that its downstream tasks are resumed.
    pub fn notes_reopened_tasks(self) -> bool {
        self.0 >= 9
    }

    /// Released array jobs go on waiting if the input of any of them has not arrived.
    pub fn releases_await_input(self) -> bool {
        self.0 >= 9
    }

    /// Finished jobs can run again.
    pub fn remakes_finished_jobs(self) -> bool {
        self.0 >= 9
    }

    /// The input files of a task are deleted with it.
    pub fn deletes_feeds(self) -> bool {
        self.0 >= 10
    }

    /// A repeated request for another build adds none.
    pub fn notes_build_requests(self) -> bool {
        self.0 >= 10
    }

    /// The end of a task's parent counts only together with the round in which it was read.
    pub fn fences_parent_ends(self) -> bool {
        self.0 >= 10
    }

    /// A job that has run before does not wait for its start time when it runs again.
    pub fn retries_at_once(self) -> bool {
        self.0 >= 10
    }

    /// Ended jobs can be deleted.
    pub fn deletes_ended_jobs(self) -> bool {
        self.0 >= 10
    }

    /// The shard knows how far the history has been written, and keeps the ends that a retry replaces.
    pub fn tracks_history(self) -> bool {
        self.0 >= 10
    }

    /// A busy shard refuses submissions instead of forgetting recent ones.
    pub fn keeps_recent_submissions(self) -> bool {
        self.0 >= 11
    }
}
