//! Tasks that read what other tasks write.

use crate::error::{Error, Result, refuse};
use crate::location::{Input, Location};
use crate::manifest::Manifest;
use crate::overwrite::is_same_folder;
use crate::split::{Jobs, SplitRule};
use crate::steps;
use crate::target::{Merged, Target, Targets};
use moso_client::v1::DatasetKind;
use moso_client::v1::{Plan, TaskView};
use moso_client::{Client, Code, StagedCommand};
use moso_proto::step::Role;

/// How an input names the outputs of a task.
pub(crate) const TASK: &str = "task:";

/// The task whose outputs are the inputs. `None`: the words name files.
pub(crate) fn parent(words: &[String], rule: SplitRule) -> Result<Option<u64>> {
    let Some(id) = words.iter().find_map(|word| word.strip_prefix(TASK)) else { return Ok(None) };
    let why = match id.parse() {
        _ if words.len() > 1 => "a task that reads another task's outputs cannot have other inputs",
        _ if rule.bytes != u64::MAX || rule.events > 0 => {
            "another task's outputs cannot be split by size or events: specify a number of files per job"
        }
        Ok(id) if id > 0 => return Ok(Some(id)),
        _ => "expected a task ID, as in task:17",
    };
    Err(Error::Invalid(format!("{TASK}{id}: {why}")))
}

/// The outputs of a step, as far as they are known now.
pub(crate) struct Written {
    pub folder: Location,
    names: Vec<String>,
    /// The names are made up, because the task itself follows another.
    are_examples: bool,
}

impl Written {
    /// What the last step of a task writes.
    pub async fn by(client: &Client, id: u64) -> Result<Written> {
        let task = client.task(id).await?;
        if task.body_type == moso_proto::pilot::BODY_TYPE {
            return Written::by_pilots(client, id).await;
        }
        let (manifest, is_merged) = (Manifest::of(client, &task).await?, steps::has(&task, Role::Merge));
        match manifest.as_ref().map(|manifest| (manifest, manifest.targets())) {
            Some((_, Targets { merged: Some(merged), .. })) => Ok(Written::by_merge(&task, merged)),
            Some((manifest, Targets { output: Some(target), .. })) if !is_merged => {
                Written::by_work(&task, manifest, target).await
            }
            _ => refuse!("task {id} has no outputs to read: it was submitted without an output location"),
        }
    }

    async fn by_pilots(client: &Client, id: u64) -> Result<Written> {
        let datasets = client.panda_datasets(id).await?.datasets;
        let Some(dataset) = datasets.iter().find(|dataset| dataset.kind() == DatasetKind::Output) else {
            refuse!("task {id} has no outputs to read: its parameters name none")
        };
        // The location serves only for checks, so a scope that the name merely implies need not be exact.
        let name = dataset.name.trim_end_matches('/');
        let (scope, name) = name.split_once(':').unwrap_or((name.split('.').next().unwrap_or(name), name));
        let folder = Location::Rucio { scope: scope.to_owned(), name: name.to_owned() };
        Ok(Written { folder, names: vec!["0.out".into(), "1.out".into()], are_examples: true })
    }

    fn by_merge(task: &TaskView, merged: &Merged) -> Written {
        Written { folder: merged.target.folder.clone(), names: merged.names(task.jobs), are_examples: false }
    }

    async fn by_work(task: &TaskView, manifest: &Manifest, target: &Target) -> Result<Written> {
        let names = match task.parent {
            0 => target.names(&Jobs { count: task.jobs, ..manifest.jobs().await? }, 0).collect(),
            _ => (0..2).map(|index| target.name(index, &[Input::new(format!("{index}.out"), 0)])).collect(),
        };
        Ok(Written { folder: target.folder.clone(), names, are_examples: task.parent > 0 })
    }

    /// The jobs that a follower would have if these outputs came in order. They serve for checks only.
    pub fn jobs(&self, rule: SplitRule, targets: &Targets) -> Result<Jobs> {
        let split = |rule| {
            let mut jobs = Jobs::default();
            jobs.add(self.names.iter().map(|name| Input::new(self.folder.join(name), 0)).collect(), rule).map(|()| jobs)
        };
        for target in targets.of_work() {
            if is_same_folder(&target.folder, &self.folder) {
                let folder = &self.folder;
                refuse!("writing outputs to {folder} could overwrite future input files: choose another directory");
            }
            if target.local_folder().is_none() && !target.tells_inputs_apart() {
                let file = target.folder.join(&target.name);
                refuse!(
                    "several jobs could write the same output {file} as more inputs arrive: put {{name}} or \
                     {{index}} in its name"
                );
            }
            // Any file can be the first of a job, and give its output the name.
            target.check_names(&split(SplitRule::files(1))?)?;
        }
        split(rule)
    }

    /// Whether a location stands for files that are written here. A single file does not: it is whole, or missing.
    fn is_named_by(&self, location: &Location) -> bool {
        if is_same_folder(location, &self.folder) {
            return true;
        }
        let text = location.to_string();
        let (Some((folder, name)), true) = (text.rsplit_once('/'), text.contains(['*', '?', '['])) else {
            return false;
        };
        let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::default() };
        let matches = |pattern: &str, text: &dyn Fn(&str) -> String| {
            let pattern = glob::Pattern::new(pattern);
            pattern.is_ok_and(|pattern| self.names.iter().any(|name| pattern.matches_with(&text(name), options)))
        };
        match folder.parse().is_ok_and(|folder| is_same_folder(&folder, &self.folder)) {
            true => self.are_examples || matches(name, &str::to_owned),
            false => matches(&text, &|name| self.folder.join(name).to_string()),
        }
    }
}

/// Refuses inputs that an awaited task is still writing. They are listed now, so those to come would be left out.
pub(crate) async fn check_awaited(client: &Client, plan: &Plan, words: &[String]) -> Result<()> {
    let words = words.iter().filter(|word| !word.starts_with('@'));
    let locations = words.map(|word| word.parse()).collect::<Result<Vec<Location>>>()?;
    for &id in &plan.after {
        let written = match still_written(client, id, plan.after_any).await {
            // The cluster itself judges a task that it does not know, and others' lists of files cannot be read.
            Err(Error::Cluster(error)) if matches!(error.code(), Some(Code::NotFound | Code::Forbidden)) => continue,
            written => written?,
        };
        if let Some(location) = locations.iter().find(|location| written.iter().any(|to| to.is_named_by(location))) {
            refuse!(
                "task {id} is still writing to {location}, so only the files that exist now would be read: use \
                 {TASK}{id} as the input to read its outputs as they are written"
            );
        }
    }
    Ok(())
}

async fn still_written(client: &Client, id: u64, any_end: bool) -> Result<Vec<Written>> {
    let task = client.task(id).await?;
    let is_over = task.succeeded || any_end && task.ended_ms > 0;
    let mut written = Vec::new();
    if !is_over
        && StagedCommand::is_body_type(&task.body_type)
        && let Some(manifest) = Manifest::of(client, &task).await?
    {
        written.extend(manifest.targets().merged.iter().map(|merged| Written::by_merge(&task, merged)));
        for target in manifest.targets().of_work() {
            written.push(Written::by_work(&task, &manifest, target).await?);
        }
    }
    Ok(written)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written() -> Written {
        Written { folder: "/data/out".parse().unwrap(), names: vec!["a.x".into(), "a.y".into()], are_examples: false }
    }

    #[test]
    fn a_follower_has_one_input() {
        let of = |words: &[&str], rule| parent(&words.iter().map(|word| (*word).into()).collect::<Vec<_>>(), rule);
        let rule = SplitRule::files(3);
        assert_eq!((of(&["task:17"], rule).unwrap(), of(&["/task:17"], rule).unwrap()), (Some(17), None));
        assert!(of(&["task:x"], rule).is_err() && of(&["task:17", "/data"], rule).is_err());
        assert!(of(&["task:17"], SplitRule::bytes(9)).is_err());
    }

    #[test]
    fn folders_and_patterns_name_what_is_still_written() {
        for (word, is_named) in [
            ("/data/out/", true),
            ("/data/out/*.y", true),
            ("/data/**/*.x", true),
            ("/data/out/*.txt", false),
            ("/data/out/a.x", false),
            ("/data/*", false),
            ("/data", false),
        ] {
            assert_eq!(written().is_named_by(&word.parse().unwrap()), is_named, "{word}");
        }
    }

    #[test]
    fn a_followers_outputs_replace_neither_its_inputs_nor_each_other() {
        let targets = |output| Targets { output: Target::parse(output, true).ok(), ..Targets::default() };
        let jobs = |output| written().jobs(SplitRule::files(2), &targets(output));
        assert_eq!(jobs("/data/next").unwrap().count, 1);
        assert!(jobs("/data/out/{index}").unwrap_err().to_string().contains("another directory"));
        assert!(jobs("/data/next/{stem}").unwrap_err().to_string().contains("would both write"));
    }
}
