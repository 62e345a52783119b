//! Lists of tasks, and a task: how far it is, what fails, where its jobs run and what they need.

use super::chart::Chart;
use super::errors::{Failure, Failures, by_error};
use super::graph::{self, Graph};
use super::jobs::{NEWEST, cursor};
use super::{PageError, PageRequest, Visit, filter, show};
use crate::format::panda::{DatasetRow, FileRow};
use crate::format::{job as jobs, task as tasks, text};
use askama::Template;
use moso_client::StagedCommand;
use moso_data::{JobFiles, Missing};
use moso_history::DAY;
use moso_overview::progress::Progress;
use moso_proto::ListOrder;
use moso_proto::step::Role;
use moso_proto::v1::{JobView, ListRequest, Selector, TaskView};
use moso_proto::{JobState, pilot};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Rows in a list.
const ROWS: u32 = 100;
/// Maximum number of jobs that are read to see where a task runs and what its jobs need.
const SAMPLE: u32 = 200;
/// Maximum number of errors that are shown for a task.
const ERRORS: usize = 20;
/// Maximum number of jobs whose files are shown.
const FILES: u32 = 20;
/// Maximum number of characters of a command that are shown.
const COMMAND: usize = 4_000;

#[derive(Template, Serialize)]
#[template(path = "tasks.html")]
pub struct Tasks {
    line: String,
    tasks: Vec<TaskView>,
    more: bool,
    /// Only the newest tasks were searched for a name.
    searched: bool,
    /// Where the next page starts.
    next: String,
}

pub async fn list(visit: &Visit<'_>, ask: &PageRequest) -> Result<Tasks, PageError> {
    let mut filter = filter::of_tasks(ask.field("q")).map_err(PageError::bad_request)?;
    filter.selector.queue = visit.queue_name(&filter.selector.queue).await?;
    let (line, since_ms, from) = (filter.to_string(), filter.since_ms(), cursor(ask));
    if filter.name.is_empty() && since_ms == 0 && from != NEWEST {
        let page = visit.list_tasks(super::jobs::page(filter.selection(), ROWS, from)).await?;
        return Ok(Tasks {
            line,
            tasks: page.tasks,
            more: !page.cursor.is_empty(),
            searched: false,
            next: page.cursor,
        });
    }
    if filter.name.is_empty() && since_ms == 0 {
        let (tasks, more) = visit.newest_tasks(filter.selection(), ROWS).await?;
        return Ok(Tasks {
            line,
            tasks,
            more,
            searched: false,
            next: if more { "first".into() } else { String::new() },
        });
    }
    let (mut tasks, searched) = visit.tasks_named(filter.selector, &filter.name).await?;
    tasks.retain(|task| task.created_ms >= since_ms && (filter.kind.is_empty() || filter.kind == task.body_type));
    let skipped = from.parse::<usize>().unwrap_or(0).min(tasks.len());
    let more = tasks.len() > skipped + ROWS as usize;
    let tasks = tasks.into_iter().skip(skipped).take(ROWS as usize).collect();
    Ok(Tasks {
        line,
        tasks,
        more,
        searched,
        next: if more { (skipped + ROWS as usize).to_string() } else { String::new() },
    })
}

#[derive(Template, Serialize)]
#[template(path = "task.html")]
pub struct TaskPage {
    task: TaskView,
    progress: Progress,
    failures: Vec<Failure>,
    /// The queues of the newest jobs that run or have finished.
    places: Vec<QueueUse>,
    run_time: Option<Chart>,
    memory: Option<Chart>,
    /// How its first job was submitted.
    needs: String,
    attempts: u32,
    command: String,
    /// Those of jobs without success first.
    files: Vec<WorkJob>,
    missing: Missing,
    #[serde(skip_serializing_if = "Option::is_none")]
    panda: Option<PandaFiles>,
    /// The tasks before and after it.
    graph: Option<Graph>,
}

impl TaskPage {
    /// The history lags behind the task's counts.
    fn lacks_failures(&self) -> bool {
        let failed = tasks::count(&self.task, |state| state == JobState::Failed);
        self.failures.len() < ERRORS && self.failures.iter().map(|failure| failure.jobs).sum::<u64>() < failed.into()
    }
}

/// The datasets of a PanDA task, and some of its input files.
#[derive(Serialize)]
struct PandaFiles {
    datasets: Vec<DatasetRow>,
    inputs: Vec<FileRow>,
    /// What is left out, and why.
    note: String,
}

/// A job of the work, with what it was given.
#[derive(Serialize)]
struct WorkJob {
    job: u64,
    state: String,
    reason: String,
    #[serde(flatten)]
    files: JobFiles,
}

impl WorkJob {
    fn given(&self) -> String {
        match &self.files.inputs[..] {
            [] => jobs::parameters(&self.files.parameters),
            [input] => input.path.clone(),
            [first, others @ ..] => format!("{} and {} more", first.path, others.len()),
        }
    }

    fn written(&self) -> String {
        let stdout = || self.files.stdout.as_ref().map(|file| file.display().to_string());
        self.files.output.as_ref().map(ToString::to_string).or_else(stdout).unwrap_or_default()
    }
}

/// The jobs that have ended without success, and the first others.
async fn work_jobs(visit: &Visit<'_>, task: &TaskView) -> Result<Vec<WorkJob>, PageError> {
    if !StagedCommand::is_body_type(&task.body_type) {
        return Ok(Vec::new());
    }
    let list = |states: &[JobState]| {
        let states = states.iter().map(JobState::to_string).collect();
        let selector = Some(Selector { tasks: vec![task.task_id], states, ..Selector::default() });
        visit.list_jobs(ListRequest { selector, limit: FILES, ..Default::default() })
    };
    let mut found = Vec::new();
    if show::unsuccessful(task) > 0 {
        found = list(&[JobState::Failed, JobState::Cancelled, JobState::Closed]).await?.jobs;
    }
    let listed: Vec<u64> = found.iter().map(|job| job.job_id).collect();
    found.extend(list(&[]).await?.jobs.into_iter().filter(|job| !listed.contains(&job.job_id)));
    // Other jobs have the files of a replaced one.
    let is_replaced = |job: &JobView| task.replaced.iter().any(|range| range.range().contains(&job.index));
    found.retain(|job| Role::named(&job.step) == Some(Role::Work) && !is_replaced(job));
    found.truncate(FILES as usize);
    let files = visit.files_of(task, &found).await?;
    let job = |(job, files): (&JobView, _)| WorkJob {
        job: job.job_id,
        state: job.state.clone(),
        reason: jobs::reason(job),
        files,
    };
    Ok(found.iter().zip(files).map(job).filter(|job| !job.given().is_empty() || !job.written().is_empty()).collect())
}

/// A queue in which jobs of the task run.
#[derive(Default, Serialize)]
struct QueueUse {
    queue: String,
    running: usize,
    finished: usize,
}

pub async fn one(visit: &Visit<'_>, id: u64) -> Result<TaskPage, PageError> {
    let task = visit.task(id).await?;
    let selector = Selector { tasks: vec![id], ..Selector::default() };
    // Whole days, so that many readers share a cached query.
    let days = text::now_ms().saturating_sub(task.created_ms) / DAY.as_millis() as u64 + 1;
    let failed = if show::unsuccessful(&task) > 0 || tasks::has_failed_job(&task) {
        visit.failed(&selector, DAY * days as u32).await?.0
    } else {
        Failures::Own(Vec::new())
    };
    let states = [JobState::Sent, JobState::Starting, JobState::Running, JobState::Finished];
    let well = Selector { states: states.map(|state| state.to_string()).to_vec(), ..selector.clone() };
    let request = ListRequest::first_page(well, ListOrder::Newest, SAMPLE);
    let sample = visit.sample(&task, request).await?;
    // A follower begins without jobs.
    let first = if task.jobs > 0 { visit.submitted_job(&task).await? } else { JobView::default() };
    let finished = || sample.jobs.iter().filter(|job| job.ended_ms > 0);
    let ran_ms = |job: &JobView| job.ended_ms.saturating_sub(job.started_ms.max(job.leased_ms));
    let run_ms: Vec<u64> = finished().map(ran_ms).collect();
    let memory: Vec<u64> = finished().map(|job| job.memory_peak_kib.saturating_mul(1_024)).collect();
    let chart = |name: &str, values: &[u64], text| {
        let title = format!("{name} of the {} newest finished jobs", values.len());
        Chart::of_sizes(title, "finished", values, text)
    };
    let (progress, files, graph) =
        tokio::join!(visit.progress(&task), work_jobs(visit, &task), graph::around(visit, &task));
    let (command, panda) = if task.body_type == pilot::BODY_TYPE && !task.steps.is_empty() {
        let list = visit.datasets(&task).await;
        let datasets = list.datasets.into_iter().map(DatasetRow::from).collect();
        let inputs = list.inputs.iter().map(FileRow::from).collect();
        (list.command, Some(PandaFiles { datasets, inputs, note: list.note }))
    } else {
        (command(&task.body_type, &first.body), None)
    };
    Ok(TaskPage {
        panda,
        progress,
        files: files?,
        missing: visit.missing(&task, FILES as usize).await,
        graph,
        failures: visit.verbatim(by_error(&*failed, &selector, ERRORS)).await,
        places: places(&sample.jobs),
        run_time: chart("Run time", &run_ms, text::span_ms),
        memory: chart("Memory", &memory, text::bytes),
        needs: jobs::needs(first.needs.as_ref()),
        attempts: first.max_attempts,
        command,
        task,
    })
}

fn places(sample: &[JobView]) -> Vec<QueueUse> {
    let mut places: BTreeMap<&str, QueueUse> = BTreeMap::new();
    for job in sample {
        let place = places.entry(&job.queue).or_default();
        place.queue.clone_from(&job.queue);
        *(if job.ended_ms > 0 { &mut place.finished } else { &mut place.running }) += 1;
    }
    let mut places: Vec<QueueUse> = places.into_values().collect();
    places.sort_by_key(|place| Reverse(place.running + place.finished));
    places
}

/// What a job runs, as text.
fn command(body_type: &str, body: &[u8]) -> String {
    let text = match StagedCommand::decode(body_type, body) {
        Ok(staged) => staged.command.argv.iter().map(|word| text::quoted(word)).collect::<Vec<_>>().join(" "),
        Err(_) => String::from_utf8_lossy(body).into_owned(),
    };
    text.chars().take(COMMAND).collect()
}
