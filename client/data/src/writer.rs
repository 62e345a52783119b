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
    /// See [`StagedCommand::ownerless_digest`].
    ownerless: Option<u64>,
    /// 0: any job of the task.
    job: u64,
    /// Its owner lets it replace the files of others.
    pub(crate) overwrites: bool,
}

impl Writer {
    /// One that may replace any file.
    pub const ANYBODY: Writer = Writer { task: 0, ownerless: None, job: 0, overwrites: true };
    /// One that fetches outputs for a user.
    pub(crate) const COPIER: Writer = Writer { task: 1, ownerless: None, job: 0, overwrites: false };

    /// The task with this body. Tasks of version 0.2 replace files, as they always have.
    pub fn of(body: &StagedCommand) -> Writer {
        body.digest.map_or(Writer::ANYBODY, |task| Writer {
            task,
            ownerless: body.ownerless_digest,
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

    /// As it is stored with an output.
    pub(crate) fn mark(self) -> Writer {
        Writer { overwrites: false, ownerless: None, ..self }
    }

    /// The author of a file, as it would be marked today if that is this task.
    pub(crate) fn recognise(self, author: Writer) -> Writer {
        if self.ownerless == Some(author.task) { Writer { task: self.task, ..author } } else { author }
    }

    pub(crate) fn parse(text: &str) -> Option<Writer> {
        let ((task, job), number) = (text.split_once('.')?, |text| u64::from_str_radix(text, 16).ok());
        Some(Writer { task: number(task)?, ownerless: None, job: number(job)?, overwrites: false })
    }

    /// Refuses to replace a file of this author. `None`: it is not known to be moso's.
    pub(crate) fn check(self, author: Option<Writer>, file: &dyn fmt::Display) -> Result<()> {
        let advice = "move it away, choose another name, or use --overwrite";
        match author.map(|author| self.recognise(author)) {
            Some(other) if other.task == self.task && (self.job == 0 || other.job == self.job) => Ok(()),
            Some(other) if other.task == self.task && (self.task != 0 || !self.overwrites) => refuse!(
                "another job of this task has written {file}: make the names unique with {{name}} or {{index}}, or \
                 have each job write a directory"
            ),
            _ if self.overwrites => Ok(()),
            Some(_) => refuse!(
                "this would replace {file}, which was written by a task with a different command or inputs, or \
                 by another user: {advice}"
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
        let writer = |task| Writer { task, ownerless: Some(7), job: 3, overwrites: false };
        let replaces = |author: Writer| writer(8).check(Writer::parse(&author.to_string()), &"x").is_ok();
        assert_eq!([7, 8, 9].map(writer).map(replaces), [true, true, false]);
    }
}
