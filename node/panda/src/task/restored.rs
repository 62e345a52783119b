//! Makes the datasets of a task from a backup agree with its finished jobs.
//!
//! The backup's cluster may have registered outputs of jobs that have run again since. Logs stay, like those of failed
//! attempts.

use crate::http::reply::Refusal;
use crate::job::body::Body;
use crate::job::leftovers::{Names, Writer};
use crate::job::progress::of_state;
use crate::job::report;
use crate::job::spec::{self, Role};
use crate::rucio::outputs::{BATCH, Dataset};
use crate::service::PandaService;
use moso_proto::{TaskId, step};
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

/// The names that the first `jobs` jobs of a step write, by the name of their dataset.
async fn names_of(task: TaskId, body: &Body, jobs: u32) -> BTreeMap<String, Names> {
    let may_lack_jobs = matches!(body, Body::Task(body) if body.follows || body.role == Role::Merge);
    let (mut names, generator) = (BTreeMap::<String, Names>::new(), body.generator());
    for index in 0..jobs.max(1) {
        for file in spec::files(&generator.spec(task.0, index, 2, ""), &["output"]) {
            let entry = names.entry(Dataset::of(file, task.0).name);
            entry
                .or_insert_with_key(|dataset| Names::new(task.0, dataset, may_lack_jobs))
                .add(&spec::text(file, "lfn"));
        }
        // On a small machine this thread also answers heartbeats.
        tokio::task::coop::consume_budget().await;
    }
    names
}

/// Detaches a task's leftovers from a dataset, unless they `may_be_needed`: Rucio may delete what is detached.
async fn detach(
    rucio: &Rucio,
    scope: &str,
    dataset: &str,
    files: &[String],
    may_be_needed: bool,
) -> Result<Option<Refusal>, Error> {
    if may_be_needed && let Some(first) = files.first() {
        return Ok(Some(Refusal::new(format!(
            "{} output(s) from before a restore were kept and may duplicate newer ones, beginning with {first} in \
             {scope}:{dataset}",
            files.len()
        ))));
    }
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

    /// Detaches the outputs of a step that none of its `finished` jobs has reported. `Some`: why its datasets may still
    /// be wrong. `Err`: a later call may succeed.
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
        let mut refusal = self.drop_reported(task, (role, finished), &mut contents).await?;
        // In both cases the leftovers may be the only files with their events.
        let may_be_needed = refusal.is_some() || view.stopped_by == "kill";
        contents.retain(|_, files| !files.is_empty());
        if contents.is_empty() {
            return Ok(refusal);
        }
        let all_names = names_of(task, body, step.jobs).await;
        for ((scope, dataset), files) in contents {
            let Some(names) = all_names.get(&dataset) else { continue };
            let of = |writer| Vec::from_iter(files.iter().filter(|file| names.writer(file) == writer).cloned());
            let own = of(Writer::ThisTask);
            refusal = refusal.or(detach(rucio, &scope, &dataset, &own, may_be_needed).await?);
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

    /// Removes the files that the finished jobs have reported, and returns a refusal if one is missing. A cluster that
    /// was restored from an older backup may have detached it.
    async fn drop_reported(
        &self,
        task: TaskId,
        (role, finished): (step::Role, u32),
        contents: &mut Contents,
    ) -> Result<Option<Refusal>, Refusal> {
        let (mut next, mut missing) = (0, None);
        while next < finished {
            let page = self.node.finished(task, role, next..finished.min(next + BATCH as u32)).await?;
            if page.jobs.is_empty() {
                return Err(Refusal::new("the reports of the task's finished jobs cannot be read"));
            }
            next += page.jobs.len() as u32;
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
        Ok(missing.map(|name| Refusal::new(format!("{name} is no longer in its dataset: a retry attaches it again"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn leftovers_that_may_be_needed_are_named_and_stay_attached() {
        let files = ["a.7.root".to_owned()];
        for (count, may_be_needed, expected) in [(1, false, (1, false)), (1, true, (0, true)), (0, true, (0, false))] {
            let (called, calls) = std::sync::mpsc::channel();
            let answer = async move |body: String| called.send(body).unwrap();
            let rucio = crate::fake::rucio(axum::Router::new().fallback(answer)).await;
            let refusal = detach(&rucio, "mc", "out", &files[..count], may_be_needed).await.unwrap();
            assert_eq!((calls.try_iter().count(), refusal.is_some()), expected);
            assert!(refusal.is_none_or(|refusal| refusal.message.contains("a.7.root in mc:out")));
        }
    }
}
