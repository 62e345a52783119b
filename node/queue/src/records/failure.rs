//! What a store's indexes say about ended jobs and tasks. Everything here follows from their records in the archive, so
//! each replica builds its own indexes, and `apply` never reads them.

use super::class::ClassKey;
use super::ended::EndedTask;
use super::job::EndedJob;
use moso_proto::result::error_pattern;
use moso_proto::{JobState, TaskState};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Number of characters of an error's text that distinguish it from others.
const TEXT_CHARS_MAX: usize = 160;

/// The records that the index counts together, and keeps in the order of their ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub of: Subject,
    pub queue: u32,
    /// As [`Job::home`](crate::Job::home).
    pub home: u32,
    pub kind: Arc<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    Job(JobState),
    /// See [`EndedTask::is_single`].
    Task {
        state: TaskState,
        is_single: bool,
    },
}

/// The rest of what a search needs to know about a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The number of the plain task or step.
    pub task: u64,
    pub share: u32,
    pub owner: Arc<str>,
    pub group: Arc<str>,
    pub label: Arc<str>,
    pub cause: Cause,
}

/// What jobs that have failed in the same way have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    /// The source and code of the first error, which everybody may see.
    pub public: String,
    /// The same with the pattern of its text.
    pub private: String,
}

impl Cause {
    pub fn new(error: Option<(&str, i32, &str)>, exit_code: i32) -> Cause {
        let (source, code, text) = error.unwrap_or(("exit code", exit_code, ""));
        // Users pass the result on a command line.
        let pattern = |text: &str| {
            let [source, text] = [source, text].map(|text| text.replace(char::is_control, " "));
            let start: String = error_pattern(&source, code, &text).chars().take(TEXT_CHARS_MAX).collect();
            start.trim_end().to_owned()
        };
        Cause { public: pattern(""), private: pattern(text) }
    }
}

/// How a kept body's job or array has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Rank {
    Finished,
    Cancelled,
    Failed,
}

/// The rows of one record in the indexes.
#[derive(Clone, Debug)]
pub struct Indexed {
    pub ended_ms: u64,
    pub unsuccessful: Option<(Group, Entry)>,
    /// The rank and owner of the body that may be kept under its number.
    pub body: Option<(Rank, Arc<str>)>,
}

fn rows(of: Subject, class: &ClassKey, (task, home): (u64, u32), cause: Cause) -> (Group, Entry) {
    let [owner, group, label] = [&class.owner, &class.group, &class.label].map(Arc::clone);
    let entry = Entry { task, share: class.share, owner, group, label, cause };
    (Group { of, queue: class.queue, home, kind: class.body_type.clone() }, entry)
}

impl EndedJob {
    pub fn cause(&self) -> Cause {
        let error = self.report.errors.first().map(|(source, code, text)| (&**source, *code, &**text));
        Cause::new(error, self.report.exit_code)
    }

    /// For a job that has not succeeded.
    pub fn indexed(&self) -> Indexed {
        let job = &self.job;
        let (rank, cause) = if job.state == JobState::Failed {
            (Rank::Failed, self.cause())
        } else {
            (Rank::Cancelled, Cause::default())
        };
        Indexed {
            ended_ms: self.ended_ms,
            unsuccessful: Some(rows(Subject::Job(job.state), &self.key, (job.task, job.home), cause)),
            body: self.step.is_none().then(|| (rank, self.key.owner.clone())),
        }
    }
}

impl EndedTask {
    /// Whether it has only one job, which is sure to have a record. A search finds such a task through that job.
    pub fn is_single(&self) -> bool {
        self.task.jobs == 1 && self.workflow.is_none() && self.task.rest_end_of(0).is_none()
    }

    pub fn indexed(&self) -> Indexed {
        let (task, state) = (&self.task, self.state());
        let rank = match task.counts[JobState::Failed as usize] {
            0 if task.finished() == task.jobs => Rank::Finished,
            0 => Rank::Cancelled,
            _ => Rank::Failed,
        };
        let is_unsuccessful = state != TaskState::Done || self.parts().any(|(step, _)| step.has_jobs_to_retry());
        let of = Subject::Task { state, is_single: self.is_single() };
        Indexed {
            ended_ms: task.ended_ms,
            unsuccessful: is_unsuccessful.then(|| rows(of, &self.key, (task.seq, 0), Cause::default())),
            body: task.keeps_body().then(|| (rank, self.key.owner.clone())),
        }
    }
}
