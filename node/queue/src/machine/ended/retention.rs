//! Deletes ended jobs, and says which of them must be kept.

use crate::machine::Machine;
use crate::records::retention::{Deletion, HistoryMark, Retention, RetentionCommand};
use crate::records::time::Position;
use crate::{Effects, Refusal, Reply};
use bytes::Bytes;
use moso_proto::Code;

impl Machine {
    pub fn retention(&self) -> Retention {
        self.retention.get(&()).cloned().unwrap_or_default()
    }

    pub fn history_mark(&self) -> HistoryMark {
        HistoryMark { ended_jobs: self.ended_jobs, position: Position::new(self.jumps().era(), self.now_ms).0 }
    }

    /// The history has all jobs that ended before this time.
    pub fn history_before_ms(&self) -> u64 {
        let mark = self.retention().history;
        match Position(mark.position) {
            _ if mark.ended_jobs == self.ended_jobs || !self.level.tracks_history() => u64::MAX,
            position if position.era() == self.jumps().era() => position.time_ms(),
            position => position.time_ms().min(self.jumps().era_start_ms()),
        }
    }

    /// The IDs of the tasks whose outputs live workflows read.
    pub fn parents(&self) -> impl Iterator<Item = u64> {
        self.workflows.values().filter_map(|workflow| Some(workflow.parent.as_ref()?.task))
    }

    pub(in crate::machine) fn change_retention(&mut self, command: RetentionCommand, effects: &mut Effects) -> Reply {
        let mut retention = self.retention();
        match command {
            RetentionCommand::HistoryWritten(mark) => retention.history = retention.history.max(mark),
            RetentionCommand::Expired(position) => retention.expired = retention.expired.max(position),
            RetentionCommand::Delete { round, tasks } => {
                let is_live = |deletion: &Deletion| {
                    let mut numbers = deletion.jobs.iter().map(|job| job.seq).chain([deletion.task]);
                    numbers.any(|seq| self.tasks.contains(seq) || self.task_of(seq).is_some())
                };
                if !self.level.deletes_ended_jobs() || round != self.rounds || tasks.iter().any(is_live) {
                    let text = "the request conflicted with a concurrent retry or deletion: try again";
                    return Reply::Refused(Refusal::new(Code::VersionMismatch, text));
                }
                // A retry that has read one of these jobs must not bring it back.
                self.rounds += 1;
                for deletion in tasks {
                    if deletion.ended_ms.is_none() {
                        retention.partly_deleted = retention.partly_deleted.max(deletion.task);
                    }
                    self.delete(deletion, effects);
                }
            }
        }
        self.retention.insert(retention);
        Reply::Done
    }

    fn delete(&mut self, deletion: Deletion, effects: &mut Effects) {
        let Deletion { task, created_ms, jobs, has_body, ended_ms, workflow } = deletion;
        for job in jobs {
            effects.ended_jobs.push((job.seq, job.ended_ms, Bytes::new()));
            if !job.is_clean {
                effects.bodies_dropped.push(job.seq);
                effects.erased.push((job.seq, created_ms));
            }
        }
        if has_body {
            effects.bodies_dropped.push(task);
            effects.erased.push((task, created_ms));
        }
        let Some(ended_ms) = ended_ms else { return };
        effects.ended_tasks.push((task, ended_ms, Bytes::new()));
        if let Some(workflow) = workflow {
            self.forget(self.rounds, vec![(*workflow, ended_ms)], effects);
        }
    }
}
