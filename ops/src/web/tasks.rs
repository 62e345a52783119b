//! Lists of tasks, and a task: how far it is, what fails, where its jobs run and what they need.

use super::chart::Chart;
use super::errors::{Failure, Failures, by_error};
use super::{PageError, PageRequest, Visit, filter, show};
use crate::format::{job as jobs, task as tasks, text};
use crate::overview::progress::Progress;
use askama::Template;
use moso_client::StagedCommand;
use moso_history::DAY;
use moso_proto::JobState;
use moso_proto::v1::{JobView, ListRequest, Selector, TaskView};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Rows in a list.
const ROWS: u32 = 100;
/// Maximum number of jobs that are read to see where a task runs and what its jobs need.
const SAMPLE: u32 = 200;
/// Maximum number of errors that are shown for a task.
const ERRORS: usize = 20;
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
}

pub async fn list(visit: &Visit<'_>, ask: &PageRequest) -> Result<Tasks, PageError> {
    let filter = filter::of_tasks(ask.field("q")).map_err(PageError::bad_request)?;
    let line = filter.to_string();
    if filter.name.is_empty() {
        let (tasks, more) = visit.newest_tasks(filter.selector, ROWS).await?;
        return Ok(Tasks { line, tasks, more, searched: false });
    }
    let (mut tasks, searched) = visit.tasks_named(filter.selector, &filter.name).await?;
    let more = tasks.len() > ROWS as usize;
    tasks.truncate(ROWS as usize);
    Ok(Tasks { line, tasks, more, searched })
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
    let failed = if show::failed(&task) > 0 || tasks::has_failed_job(&task) {
        visit.failed(&selector, DAY * days as u32).await?.0
    } else {
        Failures::Own(Vec::new())
    };
    let states = [JobState::Sent, JobState::Starting, JobState::Running, JobState::Finished];
    let well = Selector { states: states.map(|state| state.to_string()).to_vec(), ..selector.clone() };
    let request = ListRequest { selector: Some(well), limit: SAMPLE, cursor: "newest".to_owned() };
    let sample = visit.sample(&task, request).await?;
    // A follower begins without jobs.
    let first = if task.jobs > 0 { visit.submitted_job(task.first_job_id).await? } else { JobView::default() };
    let finished = || sample.jobs.iter().filter(|job| job.ended_ms > 0);
    let ran_ms = |job: &JobView| job.ended_ms.saturating_sub(job.started_ms.max(job.leased_ms));
    let run_ms: Vec<u64> = finished().map(ran_ms).collect();
    let memory: Vec<u64> = finished().map(|job| job.memory_peak_kib.saturating_mul(1_024)).collect();
    let chart = |name: &str, values: &[u64], text| {
        let title = format!("{name} of the {} newest finished jobs", values.len());
        Chart::of_sizes(title, "finished", values, text)
    };
    Ok(TaskPage {
        progress: visit.progress(&task).await,
        failures: by_error(&*failed, &selector, ERRORS),
        places: places(&sample.jobs),
        run_time: chart("Run time", &run_ms, text::span_ms),
        memory: chart("Memory", &memory, text::bytes),
        needs: jobs::needs(first.needs.as_ref()),
        attempts: first.max_attempts,
        command: command(&task.body_type, &first.body),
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
