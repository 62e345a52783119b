//! Makes the datasets of a task from a backup agree with its finished jobs.
//!
//! The backup's cluster may have registered outputs of jobs that have run again since. Logs stay, like those of failed
//! attempts.

use crate::http::reply::Refusal;
use crate::job::body::Body;
use crate::job::leftovers::{Names, Replaced, Writer};
use crate::job::progress::of_state;
use crate::job::report;
use crate::job::spec::{self, Role};
use crate::job::template::Template;
use crate::rucio::outputs::{BATCH, Dataset};
use crate::service::PandaService;
use moso_proto::v1::TaskView;
use moso_proto::{Code, TaskId, step};
use moso_queue::Fault;
use moso_queue::records::plan::feed::SourceState;
use moso_rucio::{Error, Rucio};
use std::collections::{BTreeMap, BTreeSet};

/// The names of files, by the scope and name of their dataset.
type Contents = BTreeMap<(String, String), BTreeSet<String>>;

async fn list(rucio: &Rucio, sets: BTreeSet<Dataset>) -> Result<Contents, Error> {
    let mut contents = Contents::new();
    for Dataset { scope, name, .. } in sets {
        let files = match rucio.files(&scope, &name).await {
            Err(error) if error.is_missing() => continue,
            files => files?,
        };
        let names = files.into_iter().filter(|file| file.scope == scope).map(|file| file.name).collect();
        contents.insert((scope, name), names);
    }
    Ok(contents)
}

/// Whether the step's jobs are made from the outputs of other jobs, in the order in which those finish.
fn is_split_late(body: &Body) -> bool {
    matches!(body, Body::Task(body) if body.facts().follows || body.role == Role::Merge)
}

/// Whether a retry has moved files from some of the step's jobs to new ones.
fn is_resplit(body: &Body) -> bool {
    matches!(body, Body::Task(body) if body.facts().is_resplit)
}

/// The names that the first `jobs` jobs of a step write, by the name of their dataset. `finished` has the indexes of
/// the finished jobs.
async fn names_of(
    task: TaskId,
    body: &Body,
    jobs: u32,
    finished: &BTreeSet<u32>,
    may_lack_jobs: bool,
) -> BTreeMap<String, Names> {
    let (mut names, generator) = (BTreeMap::<String, Names>::new(), body.generator());
    let is_reserved = matches!(body, Body::Task(step) if step.foreign.is_none() && !Template::parse(&step.params, step.role).names_need_input());
    for index in 0..jobs.max(1) {
        for file in spec::files(&generator.spec(task.0, index, 2, ""), &["output"]) {
            let entry = names.entry(Dataset::of(file, task.0).name);
            entry
                .or_insert_with_key(|dataset| Names::new(task.0, dataset, may_lack_jobs).reserved(is_reserved))
                .add(&spec::text(file, "lfn"), finished.contains(&index));
        }
        // On a small machine this thread also answers heartbeats.
        tokio::task::coop::consume_budget().await;
    }
    names
}

async fn detach(rucio: &Rucio, scope: &str, dataset: &str, files: &[String]) -> Result<Option<Refusal>, Error> {
    let mut refusal = None;
    for batch in files.chunks(BATCH) {
        match rucio.detach(scope, dataset, batch).await {
            Ok(()) => tracing::info!(scope, dataset, files = batch.len(), "detached undone outputs"),
            Err(error) if error.is_final() && !error.is_missing() => {
                let text = format!("cannot detach {}, which predates a restore: {error}", batch[0]);
                refusal.get_or_insert(Refusal::new(text));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(refusal)
}

impl PandaService {
    /// Identifies the last backup from which the cluster was restored.
    pub fn backup_ms(&self) -> Option<u64> {
        self.view().growth().backup_ms
    }

    /// Detaches the outputs of a step that its `finished` jobs have replaced. Other leftovers stay, because Rucio may
    /// delete what is detached. `Some`: why its datasets may still be wrong. `Err`: a later call may succeed.
    pub(super) async fn detach_leftovers(
        &self,
        rucio: &Rucio,
        task: TaskId,
        (role, finished): (step::Role, u32),
        body: &Body,
        sets: BTreeSet<Dataset>,
    ) -> Result<Option<Refusal>, Refusal> {
        let mut contents = match list(rucio, sets).await {
            Err(error) if error.is_final() => return Ok(Some(error.into())),
            contents => contents?,
        };
        // This is read after the listing, so that an output that a new leader has just registered is never detached.
        let view = self.node.task(task).await?;
        let step = view.steps.iter().find(|step| step.step == role.name());
        let Some(step) = step.filter(|step| of_state(&step.counts, "finished") == finished) else {
            return Err(Refusal::new("more jobs have finished while the task's datasets were being checked"));
        };
        let (indexes, mut refusal) = self.drop_reported(task, (role, finished), &mut contents).await?;
        contents.retain(|_, files| !files.is_empty());
        if contents.is_empty() {
            return Ok(refusal);
        }
        let feed = match body {
            Body::Task(body) if body.is_fed() => Some(self.feed_state(task.0).await?.feed),
            _ => None,
        };
        let is_listed =
            feed.as_ref().is_none_or(|feed| matches!(feed.source, SourceState::Complete | SourceState::Enough));
        // Jobs that were created since the backup may have had other files before the restore.
        let is_late =
            is_split_late(body) || !is_listed || feed.is_some_and(|feed| Some(feed.since_ms) > self.backup_ms());
        let replaced = if refusal.is_some() {
            Replaced::Nothing
        } else {
            Replaced::in_task(&view, is_listed && self.has_all_input(&view).await?, !is_late && !is_resplit(body))
        };
        let all_names = names_of(task, body, step.jobs, &indexes, is_late).await;
        for ((scope, dataset), files) in contents {
            let Some(names) = all_names.get(&dataset) else { continue };
            let of = |writer| Vec::from_iter(files.iter().filter(|file| names.writer(file) == writer).cloned());
            let (duplicates, kept): (Vec<_>, Vec<_>) =
                of(Writer::ThisTask).into_iter().partition(|file| names.is_replaced(file, replaced));
            refusal = refusal.or(detach(rucio, &scope, &dataset, &duplicates).await?);
            if let Some(first) = kept.first() {
                refusal.get_or_insert(Refusal::new(format!(
                    "{} output(s) from before a restore were kept and may duplicate newer ones until a retry \
                     completes the task, beginning with {first} in {scope}:{dataset}",
                    kept.len()
                )));
            }
            if let unknown @ [first, ..] = &of(Writer::Unknown)[..] {
                refusal.get_or_insert(Refusal::new(format!(
                    "after a restore, {} file(s) may duplicate the task's outputs: detach those that it wrote, \
                     beginning with {first} in {scope}:{dataset}",
                    unknown.len()
                )));
            }
        }
        Ok(refusal)
    }

    async fn has_all_input(&self, task: &TaskView) -> Result<bool, Fault> {
        if task.parent == 0 {
            return Ok(true);
        }
        match self.node.task(TaskId(task.parent)).await {
            // A deleted parent cannot be retried, so the task has all the input that it will ever get.
            Err(fault) if fault.code == Code::NotFound => Ok(true),
            Err(fault) => Err(fault),
            // A task ends before its parent only if it needs no more input, or was stopped.
            Ok(parent) => Ok(parent.ended_ms == 0 || parent.state == "done"),
        }
    }

    /// Removes the files that the finished jobs have reported. Returns the indexes of these jobs, and a refusal if one
    /// of the files is missing. A cluster that was restored from an older backup may have detached it.
    async fn drop_reported(
        &self,
        task: TaskId,
        (role, finished): (step::Role, u32),
        contents: &mut Contents,
    ) -> Result<(BTreeSet<u32>, Option<Refusal>), Refusal> {
        let (mut next, mut indexes, mut missing) = (0, BTreeSet::new(), None);
        while next < finished {
            let page = self.node.finished(task, role, next..finished.min(next + BATCH as u32)).await?;
            if page.jobs.is_empty() {
                return Err(Refusal::new("the reports of the task's finished jobs cannot be read"));
            }
            next += page.jobs.len() as u32;
            indexes.extend(page.jobs.iter().map(|job| job.index));
            for ((spec, details), job) in self.specs_of(&page).await?.iter().zip(&page.jobs) {
                for written in self.written(spec, task.0, &job.queue, details) {
                    let files = contents.get(&(written.set.scope, written.set.name));
                    if files.is_some_and(|files| !files.contains(&written.file.name)) {
                        missing.get_or_insert(written.file.name);
                    }
                }
                for (name, _) in report::outputs(details) {
                    contents.values_mut().for_each(|files| _ = files.remove(name));
                }
            }
        }
        let refusal = |name| Refusal::new(format!("{name} is no longer in its dataset: a retry attaches it again"));
        Ok((indexes, missing.map(refusal)))
    }
}
