//! The two releases that users ask for: one ends holds and pauses, and the other also starts jobs that wait.

use crate::machine::Machine;
use crate::machine::refusal::waits;
use crate::records::command::{Action, Reply, Target};
use crate::records::effect::Effects;
use crate::records::job::{Job, Reason};
use crate::records::task::Task;
use moso_proto::JobState;
use std::collections::BTreeSet;

/// A job may be held, wait for its task's plan, and then wait for its start time. Each `Release` ends one of these.
const WAITS_MAX: usize = 3;

impl Machine {
    pub(super) fn resume(&mut self, targets: &[Target], actor: &str, effects: &mut Effects) -> Reply {
        let (reply, paused) = (self.would_resume(targets), BTreeSet::from_iter(self.pauses_among(targets)));
        self.act(&Action::ReleaseHeld, targets, actor, effects);
        for task in paused {
            if self.tasks.whole(task).is_some_and(Task::is_paused) {
                self.open_if_released(task);
            }
        }
        reply
    }

    pub(in crate::machine) fn would_resume(&self, targets: &[Target]) -> Reply {
        let mut reply = self.would_act(&Action::ReleaseHeld, targets);
        if let Reply::Acted { changed, .. } = &mut reply {
            *changed += self.pauses_among(targets).count() as u64;
        }
        reply
    }

    /// The task of each job that only [its pause](Self::is_held_by_pause) holds.
    fn pauses_among(&self, targets: &[Target]) -> impl Iterator<Item = u64> {
        let job = |target: &Target| if let Target::Job(seq) = *target { self.jobs.get(seq) } else { None };
        targets.iter().filter_map(job).filter(|job| self.is_held_by_pause(job)).map(|job| job.task)
    }

    /// Whether the job runs in a paused task that has no held job, whose release would end the pause.
    pub(crate) fn is_held_by_pause(&self, job: &Job) -> bool {
        let is_paused = |task: &Task| task.is_paused() && task.counts[JobState::Throttled as usize] == 0;
        job.state.is_leased() && !job.is_held() && self.task(job.task).as_deref().is_some_and(is_paused)
    }

    pub(super) fn start_now(&mut self, targets: &[Target], actor: &str, effects: &mut Effects) -> Reply {
        let reply = self.act(&Action::Release, targets, actor, effects);
        for _ in 1..WAITS_MAX {
            if matches!(self.act(&Action::Release, targets, actor, effects), Reply::Acted { changed: 0, .. }) {
                break;
            }
        }
        reply
    }

    /// How many of a target's jobs would still wait after [`Action::Resume`], but not after [`Action::StartNow`].
    pub(crate) fn left_waiting(&self, target: Target) -> u32 {
        let job_waits = |task: &Task, seq: u64| {
            let job = self.jobs.get(seq).cloned().unwrap_or_else(|| task.unmade(seq));
            if job.state != JobState::Throttled {
                return waits(&job);
            }
            let closed = task.position(seq).and_then(|position| task.closed(position));
            job.unmet == 0 && closed.map_or(job.ready_ms > self.now_ms, |reason| reason != Reason::EarlierStep)
        };
        let rest_waits = |task: &&Task| match (task.rest_state, task.closed(task.jobs.saturating_sub(1))) {
            (JobState::Activated, _) | (_, Some(Reason::EarlierStep)) => false,
            (JobState::Throttled, None) => task.not_before_ms > self.now_ms || task.awaits_input_from().is_some(),
            _ => true,
        };
        match target {
            Target::Job(seq) => self.task_of(seq).is_some_and(|task| job_waits(&task, seq)).into(),
            Target::Rest(seq) => self.tasks.whole(seq).filter(rest_waits).map_or(0, Task::rest_len),
            // A task that waits for a failed one to be retried has no job to show for it, and counts as one.
            Target::Whole(seq) => {
                let parent = self.workflows.get(&seq).and_then(|workflow| workflow.parent.as_ref());
                parent
                    .is_some_and(|parent| parent.open && parent.seen.succeeded == Some(false) && !parent.any_end)
                    .into()
            }
            Target::Range(..) => 0,
        }
    }
}
