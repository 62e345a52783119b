//! Where the jobs of a task write.

use crate::error::{Error, Result, refuse};
use crate::location::{Input, Location};
use crate::parameters;
use crate::split::Jobs;
use crate::streams::Streams;
use crate::text::expand;
use moso_client::{StagedCommand, StagedKind};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::path::Path;

/// A folder or dataset, and the name of each job's output in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Target {
    /// The folder or dataset.
    pub folder: Location,
    /// The outputs' name, which may contain `{name}`, `{stem}`, `{index}` and the names of parameters.
    pub name: String,
}

impl Target {
    /// Parses `file:/data/out7`, or `file:/data/out7/{stem}.hist`. Without a name, outputs are named after the job's
    /// first input, or by the job's number if it has none.
    ///
    /// # Errors
    /// If the text is not a location, or has a placeholder in the name of a folder.
    pub fn parse(text: &str, has_inputs: bool) -> Result<Target> {
        let location: Location = text.parse()?;
        let whole = location.to_string();
        let folder =
            |path: &str| Some(path.trim_end_matches('/')).filter(|path| !path.is_empty()).unwrap_or("/").parse();
        match (whole.rsplit_once('/'), location) {
            (Some((path, _)), _) if ["{name}", "{stem}", "{index}"].iter().any(|word| path.contains(word)) => {
                refuse!("{text}: placeholders that vary by job are allowed only in the file name, not in the directory")
            }
            (Some((path, name)), _) if name.contains('{') => Ok(Target { folder: folder(path)?, name: name.into() }),
            // Names are unique in a scope, so an output cannot have that of its input.
            (_, Location::Rucio { name, .. }) => {
                Ok(Target { folder: whole.parse()?, name: format!("{name}.{{index}}") })
            }
            _ => Ok(Target { folder: folder(&whole)?, name: if has_inputs { "{name}" } else { "{index}" }.into() }),
        }
    }

    /// Where the merge job with this body writes. `None`: it is another kind of job.
    ///
    /// # Errors
    /// If the body names no location.
    pub fn of_merge(body: &StagedCommand) -> Result<Option<Target>> {
        let StagedKind::Merge { folder, name } = body.kind() else { return Ok(None) };
        Ok(Some(Target { folder: folder.parse()?, name: name.to_owned() }))
    }

    /// The name of the output of the job with this position and these inputs.
    pub fn name(&self, index: u32, inputs: &[Input]) -> String {
        self.name_with(index, inputs, &[])
    }

    /// Like [`name`](Self::name), for a job that may have parameters.
    pub fn name_with(&self, index: u32, inputs: &[Input], row: &[(String, String)]) -> String {
        expand(&self.name, |word, _| match word {
            _ if let Some(value) = parameters::value(row, word) => Some(value.to_owned()),
            "name" => inputs.first().map(|input| input.name().to_owned()),
            "stem" => inputs.first().map(|input| input.stem().to_owned()),
            "index" => Some(index.to_string()),
            _ => None,
        })
    }

    /// Whether different files of one folder surely get outputs of different names.
    pub fn tells_inputs_apart(&self) -> bool {
        self.name.contains("{name}") || self.name.contains("{index}")
    }

    /// The location of that output.
    pub fn file(&self, index: u32, inputs: &[Input]) -> Location {
        self.folder.join(&self.name(index, inputs))
    }

    pub(crate) fn file_with(&self, index: u32, inputs: &[Input], row: &[(String, String)]) -> Location {
        self.folder.join(&self.name_with(index, inputs, row))
    }

    /// The folder, unless the outputs go to a server.
    pub fn local_folder(&self) -> Option<&Path> {
        match &self.folder {
            Location::Path(folder) => Some(folder),
            _ => None,
        }
    }

    /// The names of the outputs of all jobs from `first` on.
    pub(crate) fn names<'a>(&'a self, jobs: &'a Jobs, first: u32) -> impl Iterator<Item = String> + Send + 'a {
        jobs.writers(first).map(|index| self.name_with(index, jobs.files(index), &jobs.parameters.row(index)))
    }

    /// Refuses a word in braces that has no value, such as a mistyped one. `row`: the parameters of any job.
    pub(crate) fn check_words(&self, has_inputs: bool, row: &[(String, String)]) -> Result<()> {
        let (file, folder) = (self.folder.join(&self.name), self.folder.to_string());
        if expand(&folder, |word, _| parameters::value(row, word).map(|_| String::new())) != folder {
            refuse!("{file}: placeholders that vary by job are allowed only in the file name, not in the directory");
        }
        let mut unknown = None;
        expand(&self.name, |word, _| {
            let is_word = !word.is_empty() && (!row.is_empty() || word.chars().all(|c| c.is_ascii_alphabetic()));
            let is_known = word == "index" || has_inputs && ["name", "stem"].contains(&word);
            if is_word && !is_known && parameters::value(row, word).is_none() {
                unknown.get_or_insert_with(|| word.to_owned());
            }
            None
        });
        let Some(word) = unknown else { return Ok(()) };
        let known = match row {
            _ if has_inputs => "{name}, {stem} or {index}".into(),
            [] => "{index}, as there are no input files".into(),
            _ => parameters::listed(row),
        };
        Err(Error::Invalid(format!(
            "the placeholder {{{word}}} cannot be used in {file}: name the outputs using \
         {known}"
        )))
    }

    /// Warns if a new folder has a name such as `all.txt`, by which its owner may mean a file.
    pub(crate) fn warn_if_like_a_file(&self) {
        let has_ending = |folder: &&Path| {
            folder.extension().is_some_and(|ending| ending.as_encoded_bytes().iter().all(u8::is_ascii_alphabetic))
        };
        if let Some(folder) = self.local_folder().filter(has_ending).filter(|folder| !folder.exists()) {
            let file = self.folder.join(&self.name);
            tracing::warn!(
                "{} is treated as a directory, and each job writes {file}; add a merge to get a single file",
                folder.display()
            );
        }
    }

    /// Refuses a name that two jobs would use, or that names no file.
    pub(crate) fn check_names(&self, jobs: &Jobs) -> Result<()> {
        let mut taken = HashMap::new();
        // If names differ only by the job's number, two jobs show it.
        let compared = if jobs.differ() { usize::MAX } else { 2 };
        for (index, name) in jobs.writers(0).zip(self.names(jobs, 0)).take(compared) {
            if matches!(&*name, "" | "." | "..") || name.contains('/') {
                let example = if jobs.inputs.is_empty() { "{index}" } else { "{name}" };
                refuse!(
                    "the output of job {index} would be named {name:?}: specify an output name, such as \
                     {example}.out"
                );
            }
            if let Some(other) = taken.get(&name) {
                let (file, example) =
                    (self.folder.join(&name), if jobs.inputs.is_empty() { "{index}" } else { "{stem}.{index}" });
                refuse!(
                    "jobs {other} and {index} would both write {file}: use a unique output name, such as {example}"
                );
            }
            taken.insert(name, index);
        }
        Ok(())
    }
}

/// All that a task writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Targets {
    /// For `{output}`, which a merge or a follower reads.
    pub output: Option<Target>,
    /// For `{output.LABEL}`, by label.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, Target>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merged: Option<Merged>,
    #[serde(default, skip_serializing_if = "Streams::is_empty")]
    pub streams: Streams,
}

impl Targets {
    /// Where the jobs print to: folders that workers must see.
    pub(crate) fn of_streams(&self) -> Vec<Target> {
        let target =
            |(folder, name): (&Path, &str)| Target { folder: Location::Path(folder.into()), name: name.into() };
        self.streams.folders().into_iter().map(target).collect()
    }

    /// Where the work jobs write.
    pub fn of_work(&self) -> impl Iterator<Item = &Target> {
        self.output.iter().chain(self.extra.values())
    }

    /// The folders and datasets that any job writes to.
    pub fn folders(&self) -> impl Iterator<Item = &Location> {
        self.of_work().chain(self.merged.iter().map(|merged| &merged.target)).map(|target| &target.folder)
    }
}

/// Where the merge jobs of a task write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Merged {
    pub target: Target,
    /// 0: one job reads all outputs.
    pub jobs_per_job: u32,
}

impl Merged {
    /// Parses the file that all outputs are merged into, or else a folder or a name with `{index}`.
    pub fn parse(text: &str, jobs_per_job: u32) -> Result<Merged> {
        let invalid = |why: &str| Err(Error::Invalid(format!("cannot merge into {text}: {why}")));
        if text.contains("{name}") || text.contains("{stem}") {
            return invalid("merged files are not named after inputs, so leave out {name} and {stem}");
        }
        if jobs_per_job > 0 {
            let target = Target::parse(text, false)?;
            if !target.name.contains("{index}") {
                return invalid("the merge produces several files, so put {index} in the file name");
            }
            return Ok(Merged { target, jobs_per_job });
        }
        let location: Location = text.parse()?;
        let whole = location.to_string();
        let (folder, name) = match (&location, whole.rsplit_once('/')) {
            _ if text.contains("{index}") => return invalid("the merge produces only one file, so leave out {index}"),
            (Location::S3 { key, .. }, _) if key.is_empty() => ("", String::new()),
            (_, Some((folder, name))) => (folder, name.to_owned()),
            // Names are unique in a scope, so the file cannot have that of its dataset.
            (Location::Rucio { name, .. }, None) => (&*whole, format!("{name}.0")),
            (_, None) => ("", String::new()),
        };
        if matches!(&*name, "" | "." | "..") {
            return invalid("specify a file name, such as file:/data/out/all.root");
        }
        let folder = Some(folder.trim_end_matches('/')).filter(|folder| !folder.is_empty()).unwrap_or("/").parse()?;
        Ok(Merged { target: Target { folder, name }, jobs_per_job })
    }

    /// The names of the files into which the outputs of so many jobs are merged.
    pub fn names(&self, jobs: u32) -> Vec<String> {
        let files = if self.jobs_per_job == 0 { 1 } else { jobs.div_ceil(self.jobs_per_job).max(1) };
        (0..files).map(|index| self.target.name(index, &[])).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::split::SplitRule;

    fn inputs(paths: &[&str]) -> Vec<Input> {
        paths.iter().map(|path| Input::new(*path, 1)).collect()
    }

    #[test]
    fn outputs_are_named_after_inputs() {
        let inputs = inputs(&["/in/a.tar.gz", "/in/b"]);
        for (text, file) in [
            ("file:/out", "/out/a.tar.gz"),
            ("/{name}", "/a.tar.gz"),
            ("/out/{stem}.{index}.hist", "/out/a.tar.7.hist"),
            ("/out/{other}", "/out/{other}"),
            ("s3://b/out/", "s3://b/out/a.tar.gz"),
            ("s3://b//x//{name}", "s3://b/x/a.tar.gz"),
            ("rucio:me:out", "rucio:me:out.7"),
            ("rucio:me:out/{stem}.x{index}", "rucio:me:a.tar.x7"),
        ] {
            assert_eq!(Target::parse(text, true).unwrap().file(7, &inputs).to_string(), file, "{text}");
        }
        assert_eq!(Target::parse("rucio:me:out/{stem}", true).unwrap().folder.to_string(), "rucio:me:out");
        assert_eq!(Target::parse("/out", false).unwrap().name(7, &[]), "7");
        assert!(Target::parse("/{stem}/result.txt", true).is_err() && Target::parse("ftp://y", true).is_err());
    }

    #[test]
    fn merged_files_have_one_name_or_numbers() {
        let files = |text, every| {
            let merged = Merged::parse(text, every).map_err(|error| error.to_string())?;
            let files = merged.names(5).into_iter().map(|name| merged.target.folder.join(&name).to_string());
            Ok::<_, String>(files.collect::<Vec<_>>().join(" "))
        };
        for (text, every, named) in [
            ("file:/out/all.root", 0, "/out/all.root"),
            ("/all", 0, "/all"),
            ("s3://b/all", 0, "s3://b/all"),
            ("rucio:me:sums", 0, "rucio:me:sums.0"),
            ("rucio:me:sums/all.root", 0, "rucio:me:all.root"),
            ("/out", 3, "/out/0 /out/1"),
            ("/out/{index}.root", 5, "/out/0.root"),
        ] {
            assert_eq!(files(text, every).unwrap(), named);
        }
        for (text, every, why) in [
            ("/out/", 0, "specify a file name"),
            ("s3://b", 0, "specify a file name"),
            ("/out/{index}", 0, "one file"),
            ("/out/{stem}", 2, "not named after inputs"),
            ("/out/{x}", 2, "several files"),
        ] {
            assert!(files(text, every).unwrap_err().contains(why), "{text}");
        }
    }

    #[test]
    fn each_job_writes_a_file_of_its_own() {
        let check = |text, paths: &[&str]| {
            let mut jobs = Jobs::without_inputs(9);
            if !paths.is_empty() {
                jobs.add(inputs(paths), SplitRule::default()).unwrap();
            }
            Target::parse(text, true).unwrap().check_names(&jobs).map_err(|error| error.to_string())
        };
        assert!(check("/out", &["/a/x", "/b/y", "/b/x"]).unwrap_err().contains("jobs 0 and 2"));
        assert!(check("/out/{name}.{index}", &["/a/x", "/b/x"]).is_ok());
        assert!(check("/out/x{stem}", &[]).unwrap_err().contains("such as {index}"));
        assert!(check("/out/{stem}", &["/a/.x"]).is_err() && check("/out/{stem}", &["/a/...x"]).is_err());
    }
}
