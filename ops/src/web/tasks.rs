//! Lists of tasks, and a task: how far it is, what fails, where its jobs run and what they need.

use super::chart::Chart;
use super::failures::{FEW, FailedJobs};
use super::filter::{Filter, SEARCHED};
use super::graph::{self, Graph};
use super::jobs::cursor;
use super::{PageError, PageRequest, Visit, buttons, show};
use crate::format::panda::{DatasetRow, FileRow};
use crate::format::{job as jobs, states, task as tasks, text};
use askama::Template;
use moso_client::StagedCommand;
use moso_data::{JobFiles, Missing};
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
/// Maximum number of jobs whose files are shown.
const FILES: u32 = 20;
/// Maximum number of characters of a command that are shown.
const COMMAND: usize = 4_000;

#[derive(Default, Template, Serialize)]
#[template(path = "tasks.html")]
pub struct Tasks {
    line: String,
    tasks: Vec<TaskView>,
    more: bool,
    /// Only the newest tasks were searched for a name.
    searched: bool,
    notes: Vec<String>,
    /// Where the next page starts.
    next: String,
}

/// `state:` and `since:` are about the task itself. A condition that only jobs have selects the tasks with such a job.
pub async fn list(visit: &Visit<'_>, ask: &PageRequest) -> Result<Tasks, PageError> {
    let mut filter = visit.typed_filter(ask).await?;
    let mut page = Tasks { line: filter.to_string(), ..Tasks::default() };
    let (words, since_ms) = (task_states(&std::mem::take(&mut filter.selector.states))?, filter.since_ms());
    filter.since.clear();
    if filter.needs_search() || filter.names_error() || !filter.selector.jobs.is_empty() {
        let (jobs, has_older) = visit.search(&filter).await?;
        page.notes.extend(has_older.then(|| SEARCHED.to_owned()));
        if jobs.is_empty() {
            return Ok(page);
        }
        let of_jobs = Selector { tasks: jobs.iter().map(|job| job.task_id).collect(), ..Selector::default() };
        filter = Filter { task: filter.task, name: filter.name, ..of_jobs.into() };
    }
    let states = words.iter().flat_map(|word| if *word == show::HELD { show::OF_HELD.to_vec() } else { vec![*word] });
    filter.selector.states = states.map(str::to_owned).collect();
    let is_shown = |task: &TaskView| words.is_empty() || words.contains(&show::task_word(task));
    let from = cursor(ask);
    if filter.names_task() || since_ms > 0 {
        let (mut tasks, has_older) = visit.named(&filter, filter.selector.clone()).await?;
        if tasks.is_empty() && filter.name.contains(':') {
            page.notes.push(format!("{}.", show::capitalized(&filter.no_such_task())));
        }
        tasks.retain(|task| task.created_ms >= since_ms && (filter.kind.is_empty() || filter.kind == task.body_type));
        tasks.retain(is_shown);
        let skipped = from.parse::<usize>().unwrap_or(0).min(tasks.len());
        page.next =
            Some(skipped + ROWS as usize).filter(|next| *next < tasks.len()).map_or(page.next, |at| at.to_string());
        (page.tasks, page.searched) = (tasks.into_iter().skip(skipped).take(ROWS as usize).collect(), has_older);
    } else if ask.field("from").is_empty() {
        let (tasks, more) = visit.newest_tasks(filter.selection(), ROWS).await?;
        (page.tasks, page.next) = (tasks, if more { "first".into() } else { String::new() });
    } else {
        let request =
            ListRequest { selector: Some(filter.selection()), limit: ROWS, cursor: from.into(), ..Default::default() };
        let list = visit.list_tasks(request).await?;
        (page.tasks, page.next) = (list.tasks, list.cursor);
    }
    page.tasks.retain(is_shown);
    Ok(Tasks { more: !page.next.is_empty(), ..page })
}

/// The [words](show::task_word) that tasks in these states are shown with.
fn task_states(typed: &[String]) -> Result<Vec<&'static str>, PageError> {
    let word = |typed: &String| match &**typed {
        show::HELD => Ok(show::HELD),
        typed => states::of_tasks(typed).map(|state| state.name()).map_err(PageError::bad_request),
    };
    typed.iter().map(word).collect()
}

#[derive(Template, Serialize)]
#[template(path = "task.html")]
pub struct TaskPage {
    task: TaskView,
    progress: Progress,
    failures: FailedJobs,
    #[serde(skip)]
    actions: Vec<&'static str>,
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
        visit.list_jobs(ListRequest { selector, limit: FILES, ..ListRequest::default() })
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
    let failures = match tasks::has_failed_job(&task) {
        true => visit.failed_jobs(&selector.clone().into(), FEW).await?,
        false => FailedJobs::default(),
    };
    let mut has_retrying_jobs = false;
    if show::counts(&task).iter().any(|(state, _)| *state == JobState::Defined.name()) {
        let delayed = Some(Selector { states: vec![JobState::Defined.to_string()], ..selector.clone() });
        let page = visit.list_jobs(ListRequest { selector: delayed, limit: FILES, ..ListRequest::default() }).await?;
        has_retrying_jobs = page.jobs.iter().any(buttons::is_retrying);
    }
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
        failures,
        actions: buttons::of_task(&task, has_retrying_jobs),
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
