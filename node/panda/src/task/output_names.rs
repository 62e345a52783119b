//! Keeps a task from writing the files of another task, and prepares the places of its outputs.

use super::ClientTask;
use crate::http::reply::Refusal;
use crate::job::body::Body;
use crate::job::body::TaskBody;
use crate::job::generate::destination;
use crate::job::input::names;
use crate::job::params::{self, Item, TaskParams, scope_and_name};
use crate::job::spec::BODY_TYPE;
use crate::rucio::outputs::RENAME;
use crate::service::PandaService;
use crate::task::feed::Purpose;
use moso_proto::step::Role;
use moso_proto::{Code, TaskId};
use moso_queue::Fault;
use moso_queue::records::plan::NameSeries;
use moso_rucio::Rucio;
use std::collections::BTreeSet;
use std::ops::Range;

/// Maximum number of other tasks that one check reads.
const TASKS_MAX: usize = 20;

fn conflict(other: u64, work: &TaskBody, position: u32) -> Refusal {
    let example = names::sampled(work, position..position + 1, false).pop_first();
    let example = example.map(|(scope, name)| format!(", which are named like {scope}:{name}")).unwrap_or_default();
    Refusal::new(format!("task {other} also writes some of the outputs{example}: {RENAME}"))
}

impl PandaService {
    /// Refuses new jobs whose outputs Rucio knows, or another live task will write. `task` is `None` at submission.
    pub(crate) async fn check_output_names(
        &self,
        task: Option<u64>,
        work: &TaskBody,
        series: &[NameSeries],
        jobs: Range<u32>,
    ) -> Result<(), Refusal> {
        let Some(catalogue) = self.catalogue.as_ref().filter(|_| !jobs.is_empty()) else { return Ok(()) };
        // A restored task may have written these names itself, and gives its files other ones.
        if work.backup_ms == self.backup_ms()
            && let Some(((scope, name), _)) =
                catalogue.records(names::sampled(work, jobs.clone(), task.is_none())).await?.pop_first()
        {
            return Err(Refusal::new(format!("the output {scope}:{name} already exists in Rucio: {RENAME}")));
        }
        if task.is_none() && !series.is_empty() {
            self.check_foreign_writers(work, series, jobs.end).await?;
        }
        self.check_writers(task, work, series, jobs).await
    }

    /// The check of a retry that does not come through PanDA's API.
    pub async fn check_retry(&self, task: u64) -> Result<(), Fault> {
        if self.catalogue.is_none() {
            return Ok(());
        }
        let view = self.node.task(TaskId(task)).await?;
        if view.body_type != BODY_TYPE {
            return Ok(());
        }
        self.check_names_again(&view.into()).await.map_err(|refusal| {
            Fault::new(if refusal.is_retryable { Code::Unavailable } else { Code::Conflict }, refusal.message)
        })
    }

    /// Refuses to retry an ended task if another one has taken the names of its unfinished jobs in the meantime.
    pub(crate) async fn check_names_again(&self, task: &ClientTask) -> Result<(), Refusal> {
        let Some(catalogue) = &self.catalogue else { return Ok(()) };
        let Some(mut work) = task.body_of(self, Role::Work).await?.filter(|work| work.foreign.is_none()) else {
            return Ok(());
        };
        self.load_task_files(task.id, &mut work, vec![0], Purpose::Names).await?;
        let (series, progress) = (names::series(&work), task.progress(self).await?);
        // A restored task gives its files other names.
        if series.is_empty()
            || progress.ended_ms == 0
            || progress.status == "done"
            || work.backup_ms != self.backup_ms()
        {
            return Ok(());
        }
        self.check_writers(Some(task.id), &work, &series, 0..task.jobs).await?;
        let Some(files) = task.files(self).await? else { return Ok(()) };
        let finished = files.finished_jobs().await?;
        let unfinished: Vec<_> =
            (0..task.jobs).filter(|&position| finished.get(position as usize) != Some(&true)).collect();
        let sample: Vec<_> = names::sample(0..unfinished.len() as u32).map(|nth| unfinished[nth as usize]).collect();
        self.load_task_files(task.id, &mut work, sample.clone(), Purpose::Names).await?;
        let body = Body::Task(work);
        let step = body.generator();
        // Logs are left out, because failed attempts register theirs.
        let outputs: BTreeSet<_> =
            sample.into_iter().flat_map(|position| names::fixed_names_of(&step, position, &["output"])).collect();
        match catalogue.records(outputs).await?.pop_first() {
            Some(((scope, name), _)) => Err(Refusal::new(format!(
                "another task has written the output {scope}:{name} in the meantime: submit a new task with other output names"
            ))),
            None => Ok(()),
        }
    }

    /// Compares the names with those that live tasks have reserved.
    pub(crate) async fn check_writers(
        &self,
        task: Option<u64>,
        work: &TaskBody,
        series: &[NameSeries],
        jobs: Range<u32>,
    ) -> Result<(), Refusal> {
        if series.is_empty() || work.foreign.is_some() {
            return Ok(());
        }
        for other in self.node.writers(series.to_vec(), jobs.end).await? {
            if Some(other) != task && !is_repeat(&self.node.task(TaskId(other)).await?.into(), work) {
                return Err(conflict(other, work, jobs.start));
            }
        }
        Ok(())
    }

    /// Foreign tasks have reserved no names, so the owner's newest ones are read instead.
    async fn check_foreign_writers(&self, work: &TaskBody, series: &[NameSeries], jobs: u32) -> Result<(), Refusal> {
        let mut live = self.node.live_tasks(&work.user).await?;
        live.retain(|task| task.body_type == BODY_TYPE && !task.steps.is_empty());
        live.truncate(TASKS_MAX);
        for view in live {
            let other = ClientTask::from(view);
            let body = other
                .body_of(self, Role::Work)
                .await?
                .filter(|body| body.foreign.is_some() && !is_repeat(&other, work));
            if body
                .iter()
                .flat_map(names::series)
                .any(|theirs| series.iter().any(|own| own.overlaps(jobs, &theirs, other.jobs)))
            {
                return Err(conflict(other.id, work, 0));
            }
        }
        Ok(())
    }

    /// Checks the storages of a new task, and makes its containers. Returns a task that a restore may have lost, if it has
    /// written to the same place.
    pub(crate) async fn prepare_outputs(&self, work: &TaskBody) -> Result<Option<u64>, Refusal> {
        let Some(catalogue) = &self.catalogue else { return Ok(None) };
        let storages = destination::all(work).into_iter().collect();
        catalogue.check_storages(storages).await?;
        catalogue.make_containers(&work.params).await?;
        if self.backup_ms().is_none() {
            return Ok(None);
        }
        let mut tasks = numbers_beside_outputs(&catalogue.rucio, work).await?;
        tasks.retain(|&id| TaskId(id).shard().is_some_and(|shard| shard.0 <= self.node.shards()));
        for id in tasks.into_iter().rev().take(TASKS_MAX) {
            match self.node.task(TaskId(id)).await {
                Err(fault) if fault.code == Code::NotFound => return Ok(Some(id)),
                known => drop(known?),
            }
        }
        Ok(None)
    }
}

/// The shard recognises a repeated submission.
fn is_repeat(other: &ClientTask, work: &TaskBody) -> bool {
    let TaskParams { task_name, unique_task_name, .. } = TaskParams::of(&work.params);
    unique_task_name && other.user == work.user && other.name == *task_name
}

/// The numbers in the names of what the task's output containers and datasets hold already.
async fn numbers_beside_outputs(rucio: &Rucio, work: &TaskBody) -> Result<BTreeSet<u64>, Refusal> {
    let places =
        |item: Item<'_>| [Some(item.dataset.to_string()), item.other_container().map(|name| format!("{name}/"))];
    let places: BTreeSet<String> = params::outputs(&work.params)
        .map(Item::of)
        .flat_map(places)
        .flatten()
        .filter(|name| !name.is_empty() && !name.contains('$'))
        .collect();
    let mut numbers = BTreeSet::new();
    for place in places {
        let (scope, name) = scope_and_name(&place);
        let names: Result<Vec<String>, _> = match place.ends_with('/') {
            true => rucio.sets_in(&scope, name).await.map(|sets| sets.into_iter().map(|(_, name)| name).collect()),
            false => rucio.files(&scope, name).await.map(|files| files.into_iter().map(|file| file.name).collect()),
        };
        let names = names.or_else(|error| if error.is_final() { Ok(Vec::new()) } else { Err(error) })?;
        numbers.extend(
            names
                .iter()
                .flat_map(|name| name.split(|c: char| !c.is_ascii_digit()))
                .filter_map(|run| run.parse::<u64>().ok()),
        );
    }
    Ok(numbers)
}
