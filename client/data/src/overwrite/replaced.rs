//! Finds and deletes the outputs of earlier tasks that a new task makes obsolete.
//!
//! If inputs are grouped or numbered differently, outputs get other names, so the new ones do not replace all the old
//! ones. Whoever reads the directory would then count inputs twice. An old output is obsolete if its name comes from the
//! same template and its job has read one of the new task's inputs. Any other is the only result of its inputs, or
//! belongs to a task that merely shares the directory.

use super::{CALLS_MAX, Writer, is_same_folder, mark, remove_folder};
use crate::error::{Error, IoContext as _, Result, blocking, refuse};
use crate::find::in_parallel;
use crate::location::{Input, Location};
use crate::manifest::Manifest;
use crate::split::Jobs;
use crate::storage::s3::Bucket;
use crate::target::{Target, Targets};
use crate::{stamp, steps};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_client::v1::{ListOrder, Selector, TaskView};
use moso_client::{Client, Code, Replaced, StagedCommand};
use moso_proto::TaskState;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs;

/// Maximum number of entries of a directory that a submission looks at, unless it overwrites.
const OTHERS_MAX: usize = 1_000;

/// The name of an output, and its author.
type Marked = (String, Writer);

/// A task that is about to be submitted.
pub(crate) struct Successor<'a> {
    pub body: &'a StagedCommand,
    pub owner: &'a str,
    /// The tasks that end before it starts.
    pub after: &'a [u64],
    pub jobs: &'a Jobs,
    pub targets: &'a Targets,
}

impl Successor<'_> {
    /// What must be deleted once the task has succeeded. Refuses a task that may not do that, or not yet.
    pub async fn find(&self, client: &Client) -> Result<Vec<Replaced>> {
        // These jobs divide the same whole among them, but their inputs do not show it.
        let is_whole = self.body.reads_outputs || self.body.events.is_some() && self.jobs.inputs.is_empty();
        let mut targets: Vec<(&Target, bool)> = self.targets.of_work().map(|target| (target, is_whole)).collect();
        targets.extend(self.targets.merged.iter().map(|merged| (&merged.target, merged.jobs_per_job > 0)));
        let rivals = Box::pin(self.rivals(client)).await?;
        let mut all = Vec::new();
        for (target, is_whole) in targets {
            let found = match self.find_in(client, target, is_whole).await {
                // Only workers need credentials for a bucket. The check of the names has reported their lack.
                Err(Error::Storage { is_temporary: false, .. }) => None,
                found => found?,
            };
            let mut replaced = found.unwrap_or_else(|| Self::replaced(target, is_whole, &[], &[].into(), &[].into()));
            for (_, author) in rivals.iter().filter(|(shared, _)| shared == target) {
                let id = author.task_id();
                if !self.after.contains(&id) {
                    return Err(in_use(id, &target.folder));
                }
                replaced.authors.push(author.author());
            }
            replaced.authors.sort_unstable();
            replaced.authors.dedup();
            all.extend(Some(replaced).filter(|replaced| !replaced.authors.is_empty()));
        }
        Ok(all)
    }

    /// The owner's live tasks that an overwriting task replaces, with the targets that they share with it. They may not
    /// have written anything yet, so no mark would show them.
    async fn rivals(&self, client: &Client) -> Result<Vec<(Target, Writer)>> {
        let (writer, mut rivals) = (Writer::of(self.body), Vec::new());
        if !self.body.overwrites || self.targets.output.is_none() {
            return Ok(rivals);
        }
        let inputs: HashSet<&str> = self.jobs.inputs.iter().map(|input| &*input.path).collect();
        let own_merged = self.targets.merged.as_ref().map(|merged| &merged.target);
        for task in live_tasks(client, self.owner).await? {
            let Some(manifest) = manifest_of(client, &task).await? else { continue };
            let theirs = manifest.targets();
            let mut shared: Vec<&Target> =
                self.targets.of_work().filter(|own| theirs.of_work().any(|other| other == *own)).collect();
            if !shared.is_empty() {
                let jobs = Jobs { count: task.jobs, ..manifest.jobs().await? };
                let has_same_input = jobs.inputs.iter().any(|input| inputs.contains(&*input.path));
                shared.retain(|target| {
                    has_same_input || {
                        let own: HashSet<String> = target.names(self.jobs, 0).collect();
                        target.names(&jobs, 0).any(|name| own.contains(&name))
                    }
                });
            }
            shared.extend(own_merged.filter(|own| theirs.merged.as_ref().is_some_and(|other| other.target == **own)));
            if shared.is_empty() {
                continue;
            }
            let author = Writer::of(&steps::work_body(client, &task, None).await?.0).making(task.task_id, "", &[]);
            if !writer.repeats(author) {
                rivals.extend(shared.into_iter().map(|target| (target.clone(), author)));
            }
        }
        Ok(rivals)
    }

    async fn find_in(&self, client: &Client, target: &Target, is_whole: bool) -> Result<Option<Replaced>> {
        let (writer, folder) = (Writer::of(self.body), &target.folder);
        let mut names = list(folder, writer.overwrites).await?;
        if names.is_empty() {
            return Ok(None);
        }
        let taken = self.own_among(&names);
        let is_series = is_whole && self.targets.merged.as_ref().is_some_and(|merged| merged.target == *target);
        names.retain(|name| writer.overwrites || is_series || !taken.contains(name));
        let mut found = marks(folder, names).await?;
        // A repeat of a submission simply replaces these, unless a split or an extension has led to more merged files.
        let further = found.iter().filter(|(name, _)| is_series && !taken.contains(name));
        let has_more: HashSet<u64> = further.map(|(_, author)| author.author()).collect();
        found.retain(|(name, author)| {
            !(taken.contains(name) && writer.repeats(*author)) || has_more.contains(&author.author())
        });
        if found.is_empty() {
            return Ok(None);
        }
        let inputs = digests(&self.jobs.inputs);
        let replaced = Self::replaced(target, is_whole, &found, &taken, &inputs);
        let (lost, others): (Vec<Marked>, Vec<Marked>) = found
            .into_iter()
            .partition(|(name, author)| taken.contains(name) || is_obsolete(&replaced, *author, &inputs));
        if let Some((name, _)) = lost.iter().find(|(_, author)| !writer.overwrites && !writer.repeats(*author)) {
            refuse!(
                "{} was made from the same inputs by a different task, so they would be counted twice: choose \
                 another directory, or use --overwrite to delete the old outputs once this task has succeeded",
                folder.join(name)
            );
        }
        let is_awaited = |task: &TaskView| self.after.contains(&task.task_id);
        if let Some(id) = live_user(client, self.owner, folder, &lost, is_awaited).await? {
            return Err(in_use(id, folder));
        }
        // What was written beside an output has the writer of that one.
        let other = others.iter().find(|(name, author)| *author == author.job(&[name, ""]));
        if let Some((name, _)) = other.filter(|_| self.targets.output.as_ref() == Some(target)) {
            let file = folder.join(name);
            tracing::warn!("outputs of earlier tasks, such as {file}, will remain alongside this task's outputs");
        }
        Ok(Some(replaced))
    }

    /// Those of the names that the task gives to outputs.
    fn own_among(&self, names: &BTreeSet<String>) -> HashSet<String> {
        let merged = self.targets.merged.iter().flat_map(|merged| merged.names(self.jobs.count));
        let own = self.targets.of_work().flat_map(|target| target.names(self.jobs, 0)).chain(merged);
        own.filter(|name| names.contains(name)).collect()
    }

    fn replaced(
        target: &Target,
        is_whole: bool,
        found: &[Marked],
        taken: &HashSet<String>,
        inputs: &HashSet<u64>,
    ) -> Replaced {
        let overlapping = found.iter().filter(|(name, author)| {
            author.has_template(&target.name) && (author.has_read(inputs) || is_whole && taken.contains(name))
        });
        let authors: BTreeSet<u64> = overlapping.map(|(_, author)| author.author()).collect();
        let mut replaced = Replaced::default();
        (replaced.folder, replaced.name) = (target.folder.to_string(), target.name.clone());
        (replaced.authors, replaced.is_whole) = (authors.into_iter().collect(), is_whole);
        replaced
    }
}

fn in_use(id: u64, folder: &Location) -> Error {
    Error::Refused(format!(
        "task {id} has not ended, and uses outputs in {folder} that this task would replace: add --after {id}, or run \
         `moso kill {id}` first"
    ))
}

fn is_obsolete(replaced: &Replaced, author: Writer, inputs: &HashSet<u64>) -> bool {
    replaced.authors.binary_search(&author.author()).is_ok()
        && author.has_template(&replaced.name)
        && (replaced.is_whole || author.has_read(inputs))
}

fn digests(inputs: &[Input]) -> HashSet<u64> {
    inputs.iter().map(|input| stamp::digest(&[&input.path])).collect()
}

/// Deletes the outputs that a task has made obsolete, for the worker of its closing job. Deletes none if a live task
/// still uses some, and returns that task's ID.
///
/// # Errors
/// If a call of the cluster fails, or an output cannot be deleted.
pub async fn remove(client: &Client, task: u64, replaced: &Replaced) -> Result<Option<u64>> {
    let (view, folder) = (client.task(task).await?, replaced.folder.parse::<Location>()?);
    let Some(manifest) = Manifest::of(client, &view).await? else {
        refuse!("cannot tell which outputs in {folder} are obsolete: the file list of task {task} is missing")
    };
    let own = manifest.jobs().await?.inputs;
    let (inputs, read) = (digests(&own), names_in(&folder, &own));
    let mut obsolete = marks(&folder, list(&folder, true).await?).await?;
    // The same submission in another cluster may have had this ID, and would then be the same author.
    obsolete.retain(|(name, author)| {
        author.task_id() != task && is_obsolete(replaced, *author, &inputs) && !read.contains(name)
    });
    let waits_for_this = |other: &TaskView| other.task_id == task || other.after.contains(&task);
    if let Some(id) = live_user(client, &view.owner, &folder, &obsolete, waits_for_this).await? {
        return Ok(Some(id));
    }
    for (name, author) in obsolete {
        delete(folder.join(&name), author).await?;
    }
    Ok(None)
}

/// Deletes an output, unless it has been changed or replaced since its author was read.
async fn delete(output: Location, author: Writer) -> Result<()> {
    match output {
        Location::Path(path) => {
            blocking(move || {
                if mark::read(&path).is_none_or(|(now, _)| now != author) {
                    return Ok(());
                }
                let apart = mark::apart(&path);
                super::unlock(&path);
                let removed =
                    if path.is_dir() && !path.is_symlink() { remove_folder(&path) } else { fs::remove_file(&path) };
                removed.context(|| format!("cannot delete the obsolete output {}", path.display()))?;
                let _ = apart.map(mark::remove);
                Ok(())
            })
            .await
        }
        Location::S3 { bucket, key } => {
            let bucket = Bucket::open(&bucket)?;
            if bucket.author(&key).await? != Some(author) {
                return Ok(());
            }
            bucket.delete(&key).await.map_err(|error| error.during(format!("cannot delete the obsolete output {key}")))
        }
        Location::Rucio { .. } => Ok(()),
    }
}

/// The names in a directory. Without `all`, only as many as cost little to look at, which in a bucket are none.
async fn list(folder: &Location, all: bool) -> Result<BTreeSet<String>> {
    match folder.clone() {
        Location::Path(folder) => {
            blocking(move || {
                // The directory may not exist yet, or be a drop box.
                let entries = fs::read_dir(folder).into_iter().flatten().flatten();
                let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
                let most = if all { usize::MAX } else { OTHERS_MAX };
                Ok(names.filter(|name| !name.starts_with(".moso")).take(most).collect())
            })
            .await
        }
        Location::S3 { bucket, key } if all => {
            let prefix = format!("{}/", key.trim_end_matches('/'));
            let prefix = prefix.trim_start_matches('/');
            let (objects, _) = Bucket::open(&bucket)?.list(prefix, &[("delimiter", "/")], usize::MAX).await?;
            Ok(objects.iter().filter_map(|object| object.key.strip_prefix(prefix)).map(str::to_owned).collect())
        }
        _ => Ok(BTreeSet::new()),
    }
}

/// The outputs among these names that nobody has changed. One that was copied or renamed is its user's file.
async fn marks(folder: &Location, names: BTreeSet<String>) -> Result<Vec<Marked>> {
    let names = Vec::from_iter(names);
    if let Location::Path(folder) = folder.clone() {
        let look = move |name: &String| {
            let author = mark::read(&folder.join(name)).map(|(author, _)| author);
            Ok(author.filter(|author| !author.is_renamed_to(name)).map(|author| (name.clone(), author)))
        };
        return blocking(move || in_parallel(&names, look)).await;
    }
    let look = |name: String| async move {
        let Location::S3 { bucket, key } = folder.join(&name) else { return Ok(None) };
        Ok::<_, Error>(Bucket::open(&bucket)?.author(&key).await?.map(|author| (name, author)))
    };
    let found: Vec<Option<Marked>> = stream::iter(names).map(look).buffered(CALLS_MAX).try_collect().await?;
    Ok(found.into_iter().flatten().filter(|(name, author)| !author.is_renamed_to(name)).collect())
}

/// The names of a directory's entries that are among these inputs, or contain one.
fn names_in(folder: &Location, inputs: &[Input]) -> HashSet<String> {
    let (mut is_folder, mut names) = (HashMap::new(), HashSet::new());
    for input in inputs {
        let mut path = &*input.path;
        while let Some((parent, name)) = path.rsplit_once('/') {
            let is_same = || parent.parse().is_ok_and(|parent| is_same_folder(&parent, folder));
            if !parent.is_empty() && *is_folder.entry(parent).or_insert_with(is_same) {
                names.insert(name.to_owned());
            }
            path = parent;
        }
    }
    names
}

/// A live task that has written some of these outputs, follows such a task, or is the owner's and has one as an input.
async fn live_user(
    client: &Client,
    owner: &str,
    folder: &Location,
    outputs: &[Marked],
    is_exempt: impl Fn(&TaskView) -> bool,
) -> Result<Option<u64>> {
    if outputs.is_empty() {
        return Ok(None);
    }
    let writers: HashSet<u64> = outputs.iter().map(|(_, author)| author.task_id()).filter(|id| *id > 0).collect();
    for task in live_tasks(client, "").await?.iter().filter(|task| !is_exempt(task)) {
        if writers.contains(&task.task_id) || writers.contains(&task.parent) {
            return Ok(Some(task.task_id));
        }
        if task.owner == owner
            && let Some(manifest) = manifest_of(client, task).await?.filter(Manifest::has_inputs)
        {
            let read = names_in(folder, &manifest.jobs().await?.inputs);
            if outputs.iter().any(|(name, _)| read.contains(name)) {
                return Ok(Some(task.task_id));
            }
        }
    }
    Ok(None)
}

/// An empty owner stands for all.
async fn live_tasks(client: &Client, owner: &str) -> Result<Vec<TaskView>> {
    let states = TaskState::LIVE.map(|state| state.name().to_owned()).to_vec();
    let selector = Selector { owner: owner.to_owned(), states, ..Selector::default() };
    Ok(client.stream_tasks_in(selector, ListOrder::WithSteps).try_collect().await?)
}

/// `None` also if the caller may not read it, as a worker that serves several users may not.
async fn manifest_of(client: &Client, task: &TaskView) -> Result<Option<Manifest>> {
    if !StagedCommand::is_body_type(&task.body_type) {
        return Ok(None);
    }
    match Manifest::of(client, task).await {
        Err(Error::Cluster(error)) if matches!(error.code(), Some(Code::NotFound | Code::Forbidden)) => Ok(None),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs(names: &str) -> Vec<Input> {
        names.split_whitespace().map(|name| Input::new(format!("/in/{name}"), 1)).collect()
    }

    #[test]
    fn only_outputs_that_would_count_an_input_twice_are_obsolete() {
        let made =
            |name: &str, task, template, read| (name.to_owned(), Writer::ANYBODY.making(task, template, &inputs(read)));
        let found = [
            made("a", 1, "{name}", "a b"),
            made("c", 1, "{name}", "c d"),
            made("e", 1, "{name}", "e f"),
            made("a.log", 1, "{name}.log", "a b"),
            made("x", 2, "{name}", "x y"),
        ];
        let (target, taken) = (Target::parse("/out", true).unwrap(), HashSet::from(["a".to_owned()]));
        for (read, is_whole, expected) in [("a d", false, "a c"), ("", false, ""), ("", true, "a c e")] {
            let read = digests(&inputs(read));
            let replaced = Successor::replaced(&target, is_whole, &found, &taken, &read);
            let obsolete = found.iter().filter(|(_, author)| is_obsolete(&replaced, *author, &read));
            assert_eq!(Vec::from_iter(obsolete.map(|(name, _)| &**name)).join(" "), expected);
        }
    }

    #[test]
    fn a_task_reads_an_output_that_is_or_contains_its_input() {
        let names = names_in(&"/in".parse().unwrap(), &inputs("a run/b"));
        assert_eq!(BTreeSet::from_iter(names), ["a", "run"].map(String::from).into());
    }
}
