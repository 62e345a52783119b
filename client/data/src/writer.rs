//! Who writes an output, and whose files it may replace.

use crate::error::{Result, refuse};
use crate::location::Input;
use crate::stamp;
use moso_client::StagedCommand;
use std::collections::HashSet;
use std::fmt;

/// The author of an output. What it may replace follows from what its task does, and not from an id, so that stays the
/// same when a job runs again, when the cluster is restored, and when the same task is submitted once more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    task: u64,
    origin: Origin,
    /// 0: any job of the task.
    job: u64,
    /// Its owner lets it replace the files of others.
    pub(crate) overwrites: bool,
}

/// What is stored apart from the mark, whose stored form has no room for it. 0 stands for what is unknown, as all of it
/// is for the marks of versions up to 0.5.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Origin {
    /// See [`StagedCommand::owner_digest`].
    owner: u64,
    /// See [`StagedCommand::variant`].
    variant: u64,
    is_revised: bool,
    task_id: u64,
    /// Stands for the template of the output's name.
    template: u64,
    /// Stand for the job's first, middle and last input. A mark has no room for all.
    inputs: [u64; 3],
    /// Stands for the name under which the file was published. Copies and renamed files keep their marks.
    name: u64,
}

impl Origin {
    const UNKNOWN: Origin =
        Origin { owner: 0, variant: 0, is_revised: false, task_id: 0, template: 0, inputs: [0; 3], name: 0 };
}

fn differ(one: u64, other: u64) -> bool {
    one != 0 && other != 0 && one != other
}

impl Writer {
    /// One that may replace any file.
    pub const ANYBODY: Writer = Writer { task: 0, origin: Origin::UNKNOWN, job: 0, overwrites: true };
    /// One that fetches outputs for a user.
    pub(crate) const COPIER: Writer = Writer { task: 1, origin: Origin::UNKNOWN, job: 0, overwrites: false };

    /// The task with this body. Tasks of version 0.2 replace files, as they always have.
    pub fn of(body: &StagedCommand) -> Writer {
        let (owner, variant) = (body.owner_digest.unwrap_or(0), body.variant.unwrap_or(0));
        let origin = Origin { owner, variant, is_revised: body.is_revised, ..Origin::UNKNOWN };
        body.digest.map_or(Writer::ANYBODY, |task| Writer { task, origin, job: 0, overwrites: body.overwrites })
    }

    /// That job of the task which these words tell from the others.
    #[must_use]
    pub fn job(self, words: &[&str]) -> Writer {
        Writer { job: stamp::digest(words), ..self }
    }

    /// Adds what a later task needs to tell whether it makes the output obsolete.
    #[must_use]
    pub fn making(self, task_id: u64, template: &str, inputs: &[Input]) -> Writer {
        let sample = |at: usize| inputs.get(at).map_or(0, |input| stamp::digest(&[&input.path]));
        let inputs = [0, inputs.len() / 2, inputs.len().saturating_sub(1)].map(sample);
        Writer { origin: Origin { task_id, template: stamp::digest(&[template]), inputs, ..self.origin }, ..self }
    }

    /// Adds the name of the file that gets the mark.
    #[must_use]
    pub fn named(self, name: &str) -> Writer {
        Writer { origin: Origin { name: stamp::digest(&[name]), ..self.origin }, ..self }
    }

    /// Whether somebody has copied or moved the output to this name.
    pub(crate) fn is_renamed_to(self, name: &str) -> bool {
        differ(self.origin.name, stamp::digest(&[name]))
    }

    /// The same for the files that a job writes beside its output, whose names nobody has checked at the submission.
    /// They replace no other file in a folder that `has_inputs`, and none if the task is of version 0.2.
    #[must_use]
    pub fn beside(self, has_inputs: bool) -> Writer {
        Writer { overwrites: self.overwrites && self.task != 0 && !has_inputs, ..self }
    }

    pub(crate) fn task_id(self) -> u64 {
        self.origin.task_id
    }

    /// Stands for the task alone. Its ID does not suffice, because clusters may share a directory.
    pub(crate) fn author(self) -> u64 {
        stamp::digest(&[format!("{} {} {}", self.origin.task_id, self.task, self.origin.variant)])
    }

    pub(crate) fn has_template(self, template: &str) -> bool {
        self.origin.template == stamp::digest(&[template])
    }

    /// Whether the job is known to have read one of the files whose paths have these digests.
    pub(crate) fn has_read(self, inputs: &HashSet<u64>) -> bool {
        self.origin.inputs.iter().any(|input| inputs.contains(input))
    }

    /// The stored form of its [`Origin`]. `None`: nothing is known.
    pub(crate) fn origin(self) -> Option<String> {
        let Origin { owner, variant, is_revised, task_id, template, inputs: [first, middle, last], name } = self.origin;
        let numbers = [owner, variant, is_revised.into(), task_id, template, first, middle, last, name];
        (self.origin != Origin::UNKNOWN).then(|| numbers.map(|number| format!("{number:x}")).join("."))
    }

    pub(crate) fn with_origin(self, stored: Option<&str>) -> Writer {
        let mut numbers = stored.unwrap_or_default().split('.').map(|text| u64::from_str_radix(text, 16));
        let [owner, variant, revised, task_id, template, inputs @ .., name]: [u64; 9] =
            std::array::from_fn(|_| numbers.next().and_then(|number| number.ok()).unwrap_or(0));
        Writer { origin: Origin { owner, variant, is_revised: revised != 0, task_id, template, inputs, name }, ..self }
    }

    /// Whether this job is the author, as far as the mark tells.
    pub(crate) fn is(self, author: Writer) -> bool {
        self.repeats(author) && self.job == author.job
    }

    /// Whether this task is the author's, or was submitted in the same way.
    pub(crate) fn repeats(self, author: Writer) -> bool {
        let (own, other) = (self.origin, author.origin);
        self.task == author.task
            && !differ(own.owner, other.owner)
            && !differ(own.variant, other.variant)
            && (own.is_revised || !other.is_revised)
    }

    pub(crate) fn parse(text: &str) -> Option<Writer> {
        let ((task, job), number) = (text.split_once('.')?, |text| u64::from_str_radix(text, 16).ok());
        Some(Writer { task: number(task)?, origin: Origin::UNKNOWN, job: number(job)?, overwrites: false })
    }

    /// Refuses to replace a file of this author. `None`: it is not known to be moso's.
    pub(crate) fn check(self, author: Option<Writer>, file: &dyn fmt::Display) -> Result<()> {
        let advice = "move it away, choose another name, or use --overwrite";
        match author {
            Some(other) if self.repeats(other) && (self.job == 0 || other.job == self.job) => Ok(()),
            Some(other) if self.repeats(other) && (self.task != 0 || !self.overwrites) => refuse!(
                "another job of this task has written {file}: make the names unique with {{name}} or {{index}}, or \
                 have each job write a directory"
            ),
            _ if self.overwrites => Ok(()),
            Some(other) if differ(self.origin.owner, other.origin.owner) => {
                refuse!("this would replace {file}, which was written by another user: {advice}")
            }
            Some(other) if other.task == self.task => refuse!(
                "this would replace {file}, which was written with other variables, scripts, uploads or inputs: {advice}"
            ),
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
    fn a_task_replaces_the_outputs_of_the_same_submission_and_those_that_tell_no_more() {
        let writer = |(owner, variant, is_revised): (u64, u64, bool)| {
            let origin = Origin { owner, variant, is_revised, ..Origin::UNKNOWN };
            Writer { task: 7, origin, job: 3, overwrites: false }
        };
        let stored = |by: Writer| Writer::parse(&by.to_string()).unwrap().with_origin(by.origin().as_deref());
        let replaces = |own, author| writer(own).check(Some(stored(writer(author))), &"x").is_ok();
        let authors = [(0, 0, false), (8, 5, false), (9, 5, false), (8, 6, false), (8, 5, true)];
        assert_eq!(authors.map(|author| replaces((8, 5, false), author)), [true, true, false, false, false]);
        assert_eq!(authors.map(|author| replaces((8, 5, true), author)), [true, true, false, false, true]);
        let whole = writer((8, 5, true)).making(17, "{name}", &[Input::new("/a", 1), Input::new("/b", 1)]).named("a");
        assert_eq!((stored(whole), &*whole.to_string()), (whole, "7.3"));
    }
}
