//! The recorded facts about one submission, and checks that they are consistent.

use super::{Rule, Verdict};
use crate::chaos::history::SubmissionId;

#[derive(Clone, Copy, Debug)]
pub(super) struct Reply {
    pub ns: u64,
    pub task: u64,
    pub first: u64,
    pub jobs: u32,
    /// The cluster says that it saw the id for the first time.
    pub new: bool,
}

/// A task of this submission that the cluster lists at the end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Found {
    pub ns: u64,
    pub task: u64,
    pub first: u64,
    pub jobs: u32,
    pub finished: u32,
}

#[derive(Debug, Default)]
pub(super) struct SubmissionRecord {
    jobs: u32,
    tries: u32,
    pub failed: u32,
    pub replies: Vec<Reply>,
    pub found: Vec<Found>,
}

impl SubmissionRecord {
    pub fn invoked(&mut self, jobs: u32) {
        self.jobs = jobs;
        self.tries += 1;
    }

    pub fn is_acknowledged(&self) -> bool {
        !self.replies.is_empty()
    }

    /// Jobs, their positions and their task, as first acknowledged, or else as listed.
    pub fn jobs(&self) -> impl Iterator<Item = (u64, u32, u64)> {
        let answered = self.replies.first().map(|a| (a.task, a.first, a.jobs));
        let (task, first, jobs) =
            answered.or(self.found.first().map(|f| (f.task, f.first, f.jobs))).unwrap_or_default();
        (0..jobs).map(move |index| (first + u64::from(index), index, task))
    }

    pub fn check(&self, id: SubmissionId, verdict: &mut Verdict) {
        verdict.submissions += u64::from(self.is_acknowledged());
        self.check_replies(id, verdict);
        if self.found.len() > 1 {
            let tasks: Vec<u64> = self.found.iter().map(|found| found.task).collect();
            verdict.broke(
                Rule::SubmissionDoubled,
                self.found[1].ns,
                format!("submission {id} created more than one task: {tasks:?}"),
            );
        }
        if let Some(found) = self.found.first() {
            // Every attempt was refused, which must have no effect.
            if self.tries > 0 && self.failed == self.tries {
                let text = format!("submission {id} was rejected but still created task {}", found.task);
                verdict.broke(Rule::Phantom, found.ns, text);
            }
            if found.jobs != self.jobs {
                let text =
                    format!("submission {id} requested {} jobs, but task {} has {}", self.jobs, found.task, found.jobs);
                verdict.broke(Rule::WrongJob, found.ns, text);
            } else if found.finished != found.jobs {
                let text =
                    format!("task {} reports only {} of {} jobs as finished", found.task, found.finished, found.jobs);
                verdict.broke(Rule::NotEnded, found.ns, text);
            }
        }
    }

    fn check_replies(&self, id: SubmissionId, verdict: &mut Verdict) {
        let Some(first) = self.replies.first() else { return };
        if first.jobs != self.jobs {
            let text = format!("submission {id} requested {} jobs, but {} were acknowledged", self.jobs, first.jobs);
            verdict.broke(Rule::WrongJob, first.ns, text);
        }
        for reply in &self.replies[1..] {
            if (reply.task, reply.first, reply.jobs) != (first.task, first.first, first.jobs) {
                let text =
                    format!("submission {id} got conflicting replies: task {} and task {}", first.task, reply.task);
                verdict.broke(Rule::SubmissionDoubled, reply.ns, text);
            }
        }
        let mut new = self.replies.iter().filter(|reply| reply.new).skip(1);
        if let Some(second) = new.next() {
            let text = format!("submission {id} was acknowledged as a new submission twice");
            verdict.broke(Rule::SubmissionDoubled, second.ns, text);
        }
        match self.found.first() {
            Some(found) if (found.task, found.first) != (first.task, first.first) => {
                let text = format!(
                    "submission {id} was acknowledged as task {}, but is listed as task {}",
                    first.task, found.task
                );
                verdict.broke(Rule::SubmissionDoubled, found.ns, text);
            }
            Some(_) => {}
            None => {
                let text = format!("task {} of submission {id} is missing at the end of the run", first.task);
                verdict.broke(Rule::Lost, first.ns, text);
            }
        }
    }
}
