//! The files to which jobs write their standard output and standard error.
//!
//! Unlike an output, such a file is there while its job runs, and stays if the job fails. Each attempt starts a new one.

use crate::error::{Error, Result, refuse};
use crate::location::{Input, Location};
use crate::overwrite::{self, Writer};
use crate::parameters::{self, INDEX};
use crate::split::Jobs;
use crate::target::{Target, Targets};
use crate::text::expand;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::hash::BuildHasher as _;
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
                refuse!("{part} in {pattern} would be {name:?}, which names no file: use {{index}} there")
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
                refuse!("{text} is not in a folder: let the command write to {{output}}, or keep logs in a bucket");
            };
            let mut unknown = None;
            expand(text, |word, _| example.of(word).or_else(|| unknown.replace(word.to_owned())));
            if let Some(word) = unknown {
                let files = if example.inputs.is_empty() { "" } else { "{name}, {stem}, " };
                let columns =
                    parameters::listed(example.parameters) + if example.parameters.is_empty() { "" } else { ", " };
                let known = format!("{columns}{files}{{index}}, {{job}}, {{task}} or {{attempt}}");
                return Err(Error::Invalid(format!("{{{word}}} has no value in {text}: use {known}")));
            }
            let is_folder = text.ends_with('/') || path.is_dir();
            let path = if is_folder { path.join(format!("{{index}}.{ending}")) } else { path };
            Ok(path.components().collect::<PathBuf>().to_string_lossy().into_owned())
        };
        let stdout = stdout.map(|text| parse(text, "out")).transpose()?;
        let mut streams = Streams { stdout, stderr: stderr.map(|text| parse(text, "err")).transpose()? };
        if let [one, other] = &streams.folders()[..]
            && one.name == other.name
            && [one, other].map(|to| to.local_folder().map(real)).windows(2).all(|pair| pair[0] == pair[1])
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
    pub(crate) fn folders(&self) -> Vec<Target> {
        let patterns = self.stdout.iter().chain(&self.stderr).filter(|pattern| *pattern != DISCARDED);
        let folder = |pattern: &String| {
            let fixed = Path::new(pattern).ancestors().skip(1).find(|path| !path.to_string_lossy().contains('{'))?;
            let name = Path::new(pattern).strip_prefix(fixed).ok()?.to_str()?.to_owned();
            Some(Target { folder: Location::Path(fixed.into()), name })
        };
        patterns.filter_map(folder).collect()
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

/// Refuses a file that two jobs would write, and one that the jobs from `first` on may not replace.
pub(crate) fn check(targets: &Targets, jobs: &Jobs, first: u32, writer: Writer) -> Result<()> {
    // Hashes, because the paths of ten million jobs would take gigabytes.
    let (mut taken, mut new) = (HashMap::new(), Vec::new());
    let may_be_taken = targets.streams.folders().iter().filter_map(Target::local_folder).any(Path::exists);
    let local: Vec<&Target> = targets.of_work().filter(|target| target.local_folder().is_some()).collect();
    for index in 0..jobs.count {
        let parameters = jobs.parameters.row(index);
        // No task or job has these numbers, so the names are free.
        let ids = (u64::MAX, u64::MAX - u64::from(index), 1);
        let [stdout, stderr] =
            targets.streams.paths(Names { index, inputs: jobs.files(index), parameters: &parameters, ids })?;
        let stderr = stderr.filter(|path| Some(path) != stdout.as_ref());
        let streams: Vec<PathBuf> =
            stdout.into_iter().chain(stderr).filter(|path| path != Path::new(DISCARDED)).collect();
        let outputs = local.iter().map(|target| target.file_with(index, jobs.files(index), &parameters));
        for path in outputs.map(|output| output.to_string()).map(PathBuf::from).chain(streams.iter().cloned()) {
            match taken.insert(taken.hasher().hash_one(&path), index) {
                Some(other) if other == index => {
                    refuse!("{} would be both an output and what a job prints: rename one", path.display())
                }
                Some(_) => refuse!(
                    "two jobs would both write {}: put {{index}} into the name",
                    path.to_string_lossy().replace(&u64::MAX.to_string(), "{task}")
                ),
                None => {}
            }
        }
        new.extend(streams.into_iter().filter(|_| may_be_taken && index >= first));
    }
    // A task that is extended must not read what its own jobs have printed.
    if let Some(input) =
        jobs.inputs.iter().find(|input| taken.contains_key(&taken.hasher().hash_one(Path::new(&input.path))))
    {
        refuse!("a job would write over the input {}: choose another folder for what jobs print", input.path);
    }
    overwrite::check_streams(&new, &[&jobs.inputs[..], &jobs.sources].concat(), writer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Parameters;

    fn checked(stdout: &str, stderr: &str) -> std::result::Result<[Option<PathBuf>; 2], String> {
        let parameters = Parameters::from_csv("task,odd\nfit,..\nsum,a/b\n").unwrap();
        let (row, jobs) = (parameters.row(0), Jobs { count: 2, parameters, ..Jobs::default() });
        let names = Names { parameters: &row, ids: (7, 8, 1), ..Names::default() };
        let paths = Streams::parse(Some(stdout), Some(stderr), names).and_then(|streams| {
            let targets = Targets { streams, output: Target::parse("/none/out", false).ok(), ..Targets::default() };
            check(&targets, &jobs, 0, Writer::ANYBODY).and_then(|()| targets.streams.paths(names))
        });
        paths.map_err(|error| error.to_string())
    }

    #[test]
    fn each_job_has_files_of_its_own() {
        let paths = |out: &str, err: &str| Ok([Some(out.into()), Some(err.into())]);
        assert_eq!(checked("/none/{task}/{job}.{attempt}", "file:/none/"), paths("/none/fit/8.1", "/none/0.err"));
        assert_eq!(checked("/none/{index}", "/none/x/../{index}"), paths("/none/0", "/none/0"));
        assert_eq!(checked("/dev/null", "/none/{job}"), paths("/dev/null", "/none/8"));
        for (stdout, why) in [
            ("/none/all.{attempt}", "two jobs would both write /none/all.1"),
            ("/none/out/{index}", "both an output"),
            ("/none/{odd}/x", "names no file"),
            ("/none/%{TASK_ID}", "use {task}, {odd}, {index}"),
            ("s3://bucket/{index}", "not in a folder"),
        ] {
            let refusal = checked(stdout, "/dev/null").unwrap_err();
            assert!(refusal.contains(why), "{stdout}: {refusal}");
        }
    }
}
