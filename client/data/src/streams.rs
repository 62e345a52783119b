//! The files to which jobs write their standard output and standard error.
//!
//! Unlike an output, such a file is there while its job runs, and stays if the job fails. Each attempt starts a new one.

use crate::error::{Error, Result, refuse};
use crate::location::{Input, Location};
use crate::parameters::{self, INDEX};
use crate::text::expand;
use serde::{Deserialize, Serialize};
use std::path::{Component, Path, PathBuf};

/// Where a stream goes that nobody wants.
pub const DISCARDED: &str = "/dev/null";

/// The paths for the streams of a task's jobs, with placeholders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Streams {
    stdout: Option<String>,
    stderr: Option<String>,
}

/// What the placeholders in such a path stand for.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Names<'a> {
    /// For `{index}`.
    pub index: u32,
    /// For `{name}` and `{stem}`.
    pub inputs: &'a [Input],
    /// The job's parameters, which come before all other words.
    pub parameters: &'a [(String, String)],
    /// For `{task}`, `{job}` and `{attempt}`.
    pub ids: (u64, u64, u32),
}

impl Names<'_> {
    fn of(&self, word: &str) -> Option<String> {
        let (first, (task, job, attempt)) = (self.inputs.first(), self.ids);
        parameters::value(self.parameters, word).map(str::to_owned).or_else(|| match word {
            INDEX => Some(self.index.to_string()),
            "name" => first.map(|input| input.name().to_owned()),
            "stem" => first.map(|input| input.stem().to_owned()),
            "task" => Some(task.to_string()),
            "job" => Some(job.to_string()),
            "attempt" => Some(attempt.to_string()),
            _ => None,
        })
    }

    fn path(&self, pattern: &str) -> Result<PathBuf> {
        let fill = |part: &str| match expand(part, |word, _| self.of(word)) {
            name if name != part && (name.contains('/') || ["", ".", ".."].contains(&&*name)) => {
                refuse!(
                    "{part} in {pattern} would expand to {name:?}, which is not a valid file name: use \
                     {{index}} instead"
                )
            }
            name => Ok(name),
        };
        Ok(pattern.split('/').map(fill).collect::<Result<Vec<_>>>()?.join("/").into())
    }
}

impl Streams {
    /// `example`: a job of the task, which tells the words that have values.
    pub(crate) fn parse(stdout: Option<&str>, stderr: Option<&str>, example: Names<'_>) -> Result<Streams> {
        let parse = |text: &str, ending: &str| {
            let Location::Path(path) = text.parse()? else {
                refuse!(
                    "cannot write stdout or stderr to {text}, which is not a file system path: have the command \
                     write to {{output}}, or configure the queue to store logs in a bucket"
                );
            };
            let mut unknown = None;
            expand(text, |word, _| example.of(word).or_else(|| unknown.replace(word.to_owned())));
            if let Some(word) = unknown {
                let files = if example.inputs.is_empty() { "" } else { "{name}, {stem}, " };
                let columns =
                    parameters::listed(example.parameters) + if example.parameters.is_empty() { "" } else { ", " };
                let known = format!("{columns}{files}{{index}}, {{job}}, {{task}} or {{attempt}}");
                return Err(Error::Invalid(format!(
                    "the placeholder {{{word}}} cannot be used in {text}: use {known}"
                )));
            }
            let is_folder = text.ends_with('/') || path.is_dir();
            let path = if is_folder { path.join(format!("{{index}}.{ending}")) } else { path };
            Ok(path.components().collect::<PathBuf>().to_string_lossy().into_owned())
        };
        let stdout = stdout.map(|text| parse(text, "out")).transpose()?;
        let mut streams = Streams { stdout, stderr: stderr.map(|text| parse(text, "err")).transpose()? };
        if let [(one, name), (other, other_name)] = streams.folders()[..]
            && name == other_name
            && real(one) == real(other)
        {
            streams.stderr.clone_from(&streams.stdout);
        }
        Ok(streams)
    }

    /// Whether both streams stay with the worker.
    pub fn is_empty(&self) -> bool {
        *self == Streams::default()
    }

    /// The files of a job: for its standard output, and for its standard error.
    ///
    /// # Errors
    /// [`Error::Refused`] if a value would lead to another folder.
    pub fn paths(&self, names: Names<'_>) -> Result<[Option<PathBuf>; 2]> {
        let path = |pattern: &Option<String>| pattern.as_deref().map(|pattern| names.path(pattern)).transpose();
        Ok([path(&self.stdout)?, path(&self.stderr)?])
    }

    /// The folders that all jobs share, which workers must see, each with the rest of its path.
    pub(crate) fn folders(&self) -> Vec<(&Path, &str)> {
        let patterns = self.stdout.iter().chain(&self.stderr).filter(|pattern| *pattern != DISCARDED);
        let folders = patterns.filter_map(|pattern| {
            let fixed = Path::new(pattern).ancestors().skip(1).find(|path| !path.to_string_lossy().contains('{'))?;
            Some((fixed, Path::new(pattern).strip_prefix(fixed).ok()?.to_str()?))
        });
        folders.collect()
    }
}

/// A folder's path without links and `..`, as it will be once the folder is created.
fn real(folder: &Path) -> PathBuf {
    folder.components().fold(PathBuf::new(), |mut path, part| {
        if part == Component::ParentDir {
            path.pop();
        } else {
            path.push(part);
        }
        path.canonicalize().unwrap_or(path)
    })
}
