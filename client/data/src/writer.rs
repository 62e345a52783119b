//! Who writes an output, and whose files it may replace.

use crate::error::{Result, refuse};
use crate::stamp;
use moso_client::StagedCommand;
use std::fmt;

/// The author of an output. It is known by what its task does, and not by an id, so it stays the same when a job runs
/// again, when the cluster is restored, and when the same task is submitted once more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    task: u64,
    /// See [`StagedCommand::owner_digest`].
    owner: Option<u64>,
    /// 0: any job of the task.
    job: u64,
    /// Its owner lets it replace the files of others.
    pub(crate) overwrites: bool,
}

impl Writer {
    /// One that may replace any file.
    pub const ANYBODY: Writer = Writer { task: 0, owner: None, job: 0, overwrites: true };
    /// One that fetches outputs for a user.
    pub(crate) const COPIER: Writer = Writer { task: 1, owner: None, job: 0, overwrites: false };

    /// The task with this body. Tasks of version 0.2 replace files, as they always have.
    pub fn of(body: &StagedCommand) -> Writer {
        body.digest.map_or(Writer::ANYBODY, |task| Writer {
            task,
            owner: body.owner_digest,
            job: 0,
            overwrites: body.overwrites,
        })
    }

    /// That job of the task which these words tell from the others.
    #[must_use]
    pub fn job(self, words: &[&str]) -> Writer {
        Writer { job: stamp::digest(words), ..self }
    }

    /// The same for the files that a job writes beside its output, whose names nobody has checked at the submission.
    /// They replace no other file in a folder that `has_inputs`, and none if the task is of version 0.2.
    #[must_use]
    pub fn beside(self, has_inputs: bool) -> Writer {
        Writer { overwrites: self.overwrites && self.task != 0 && !has_inputs, ..self }
    }

    /// What every version stores with an output.
    fn mark(self) -> Writer {
        Writer { overwrites: false, owner: None, ..self }
    }

    /// The owner is stored apart from the mark, whose stored form has no room for it.
    pub(crate) fn owner(self) -> Option<String> {
        self.owner.map(|owner| format!("{owner:016x}"))
    }

    pub(crate) fn with_owner(self, stored: Option<&str>) -> Writer {
        Writer { owner: stored.and_then(|text| u64::from_str_radix(text, 16).ok()), ..self }
    }

    /// Whether this job, of this or an unknown owner, is the author.
    pub(crate) fn is(self, author: Writer) -> bool {
        self.mark() == author.mark() && !self.has_other_owner(author)
    }

    fn has_other_owner(self, other: Writer) -> bool {
        self.owner.zip(other.owner).is_some_and(|(own, other)| own != other)
    }

    pub(crate) fn parse(text: &str) -> Option<Writer> {
        let ((task, job), number) = (text.split_once('.')?, |text| u64::from_str_radix(text, 16).ok());
        Some(Writer { task: number(task)?, owner: None, job: number(job)?, overwrites: false })
    }

    /// Refuses to replace a file of this author. `None`: it is not known to be moso's.
    pub(crate) fn check(self, author: Option<Writer>, file: &dyn fmt::Display) -> Result<()> {
        let advice = "move it away, choose another name, or use --overwrite";
        match author {
            Some(other) if self.has_other_owner(other) && self.overwrites => Ok(()),
            Some(other) if self.has_other_owner(other) => {
                refuse!("this would replace {file}, which was written by another user: {advice}")
            }
            Some(other) if other.task == self.task && (self.job == 0 || other.job == self.job) => Ok(()),
            Some(other) if other.task == self.task && (self.task != 0 || !self.overwrites) => refuse!(
                "another job of this task has written {file}: make the names unique with {{name}} or {{index}}, or \
                 have each job write a directory"
            ),
            _ if self.overwrites => Ok(()),
            Some(_) => refuse!(
                "this would replace {file}, which was written by a task with a different command or inputs: {advice}"
            ),
            None => {
                refuse!("this would replace {file}, which was created or modified outside moso: {advice}")
            }
        }
    }
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}", self.task, self.job)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_replaces_its_owners_outputs_and_those_of_older_versions() {
        let writer = |owner| Writer { task: 7, owner, job: 3, overwrites: false };
        let stored = |author: Writer| Writer::parse(&author.to_string()).unwrap().with_owner(author.owner().as_deref());
        let replaces = |author| writer(Some(8)).check(Some(stored(author)), &"x").is_ok();
        assert_eq!([None, Some(8), Some(9)].map(writer).map(replaces), [true, true, false]);
        assert_eq!(writer(Some(8)).to_string(), "7.3", "the owner is no part of the mark");
    }
}
