//! `moso wait`, and what `moso submit --wait` does.

use super::data::missing;
use super::{files, jobs};
use crate::cli::output::{Output, say};
use crate::cli::{input, last};
use crate::format::task::progress;
use crate::format::terminal;
use anyhow::{Context, Result, bail};
use clap::Args;
use futures::StreamExt as _;
use indicatif::{ProgressBar, ProgressStyle};
use moso_client::Client;
use moso_overview::progress::Progress;
use moso_overview::{names, waits};
use moso_proto::v1::TaskView;
use moso_proto::{JobState, TaskState};
use std::time::Duration;
use tokio::sync::watch;

/// Time between two estimates of the end, each of which reads some hundred jobs.
const ESTIMATE_EVERY: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub struct Wait {
    /// Task ID or name, or `last` for the last task that you submitted from this shell.
    #[arg(value_parser = input::task)]
    task: last::Named,
}

impl Wait {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let task = names::task(client, self.task.to_read(client).await?).await?;
        until_ended(client, task.task_id, out).await
    }
}

/// Follows a task, and prints how it has ended. Fails unless it has succeeded.
pub async fn until_ended(client: &Client, id: u64, out: &Output) -> Result<()> {
    let style = ProgressStyle::with_template("{bar:30} {prefix} {wide_msg}").expect("the template is valid");
    let (bar, (latest, views)) = (ProgressBar::new(0).with_style(style), watch::channel(None));
    let task = tokio::select! {
        task = follow(client, id, &bar, &latest) => task,
        never = warn_if_returned(client, id, &bar) => match never {},
        never = estimate(client, &bar, views) => match never {},
    };
    bar.finish_and_clear();
    let task = task?;
    let incomplete = if task.incomplete { ", incomplete" } else { "" };
    out.show(&task, |task| format!("{}{incomplete}: {}", task.state, progress(task)))?;
    missing::tell(client, &task).await?;
    if task.succeeded {
        files::show_notes(client, &task).await;
        return Ok(());
    }
    if task.steps.iter().any(|step| step.stale > 0) {
        bail!("task {id} has stale results ({})", task.verdict);
    }
    let plan = if task.verdict.is_empty() { String::new() } else { format!(" ({})", task.verdict) };
    let failure = jobs::failure(client, id).await;
    bail!("{}", format!("not all jobs succeeded{plan}: run `moso jobs --task {id}` to see why\n{failure}").trim_end())
}

async fn follow(
    client: &Client,
    id: u64,
    bar: &ProgressBar,
    latest: &watch::Sender<Option<TaskView>>,
) -> Result<TaskView> {
    let (mut views, mut waits) = (client.watch_task(id), String::new());
    while let Some(view) = views.next().await {
        let view = view?;
        let waiting = [TaskState::Pending, TaskState::Paused].iter().any(|state| state.name() == view.state);
        if waiting && view.verdict != waits {
            waits.clone_from(&view.verdict);
            bar.suspend(|| say(&waits));
        }
        let progress = Progress::of(&view);
        bar.set_length(progress.jobs.max(1));
        bar.set_position(progress.ended);
        bar.set_prefix(progress.done());
        latest.send_replace(Some(view));
    }
    latest.send_replace(None).context("the cluster sent no status update for the task")
}

/// Keeps the rate and the expected end beside the bar. Without a terminal, it only warns of jobs that fit no worker.
async fn estimate(
    client: &Client,
    bar: &ProgressBar,
    mut views: watch::Receiver<Option<TaskView>>,
) -> std::convert::Infallible {
    let first = views.wait_for(Option::is_some).await.ok().and_then(|task| task.as_ref().map(|task| task.first_job_id));
    if let Ok(explanation) = client.explain(first.unwrap_or_default()).await
        && let Some(why) = waits::fits_no_worker(&explanation)
    {
        bar.suspend(|| say(format!("job {} will wait: {why}", explanation.job_id)));
    }
    while !bar.is_hidden() {
        let task = views.borrow().clone().unwrap_or_default();
        let message = match Progress::ask(client, &task).await {
            Ok(progress) if progress.expected_end_ms.is_some() => {
                format!("· {} · ends {}", progress.rate(), progress.left())
            }
            Ok(progress) if !progress.waits.is_empty() => format!("· {}", progress.waits),
            _ => String::new(),
        };
        bar.set_message(terminal::line(&message));
        tokio::time::sleep(ESTIMATE_EVERY).await;
    }
    std::future::pending().await
}

/// Says why a worker could not start the task's first job. That is no failure, so the task would wait in silence.
async fn warn_if_returned(client: &Client, id: u64, bar: &ProgressBar) -> std::convert::Infallible {
    for pause_s in [2, 3, 5, 10].into_iter().chain(std::iter::repeat(30)) {
        tokio::time::sleep(Duration::from_secs(pause_s)).await;
        let Ok(job) = async { client.job(client.task(id).await?.first_job_id).await }.await else { continue };
        let returned = job.attempts.last().filter(|attempt| attempt.state == JobState::Closed.name());
        if job.ended_ms > 0 {
            break;
        } else if let Some(error) = returned.and_then(|attempt| attempt.errors.first()) {
            bar.suspend(|| say(format!("job {} waits for another worker: {}", job.job_id, error.text)));
            break;
        }
    }
    std::future::pending().await
}
