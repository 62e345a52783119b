//! `moso logs`.

mod view;

use crate::cli::exit::Usage;
use crate::cli::last::{self, Named};
use crate::cli::output::{Output, say};
use crate::cli::{array_index, input};
use crate::format::job::is_web;
use crate::format::{panda, terminal};
use anyhow::Result;
use clap::Args;
use futures::TryStreamExt as _;
use moso_client::output::{Content, Mode, Part};
use moso_client::v1::{DatasetKind, JobView, TaskView};
use moso_client::{Client, Code};
use moso_data::LogStore;
use moso_overview::names;
use moso_proto::JobState;
use serde_json::json;
use std::collections::VecDeque;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

type View = view::View<io::Stdout>;

/// What a job has printed so far arrives at once. After a pause of this length, the rest is new.
const BACKLOG_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
pub struct Logs {
    /// Job ID, TASK:INDEX such as scan:3, task ID, the name of a task or schedule, or `last` for the last job that you
    /// submitted from this shell.
    #[arg(value_name = "JOB|TASK", value_parser = input::task)]
    target: Named,
    /// Take the argument as a task, so that `last` means all jobs of your last task.
    #[arg(long)]
    task: bool,
    /// Keep printing new output until the job or task has ended.
    #[arg(long, short)]
    follow: bool,
    /// Print only the last N lines of what each job has printed so far.
    #[arg(long, short = 'n', value_name = "N")]
    lines: Option<usize>,
    /// Number of the job's attempt. Default: the last one.
    #[arg(long, value_name = "N")]
    attempt: Option<u32>,
}

impl Logs {
    pub async fn run(mut self, client: &Client, out: &Output) -> Result<()> {
        self.target = array_index::resolve(client, self.target).await?;
        let task = match &self.target {
            Named::Ids(ids) if !self.task => {
                let id = last::job(client, *ids.start())?;
                match client.job(id).await {
                    Err(error) if error.code() == Some(Code::NotFound) => {
                        // The ID may be a task's, or the last task may have no jobs yet.
                        client.task(self.target.to_read(client).await?).await.map_err(|_| error)?
                    }
                    job => return self.print_job(client, &job?).await,
                }
            }
            target => names::task(client, task_or_schedule(client, target).await?).await?,
        };
        self.print_task(client, out, &task).await
    }

    fn mode(&self) -> Mode {
        if self.follow { Mode::Follow } else { Mode::Once }
    }

    async fn print_job(&self, client: &Client, job: &JobView) -> Result<()> {
        let out = &mut View::new(io::stdout(), io::stdout().is_terminal(), self.lines.filter(|_| job.attempt > 0));
        let (id, attempt) = (job.job_id, self.attempt.unwrap_or(job.attempt));
        if attempt > job.attempt || self.attempt == Some(0) {
            return Err(Usage(format!("job {id} has no attempt {attempt} (attempts so far: {})", job.attempt)).into());
        }
        if let Some(files) = super::jobs::files_of(client, job).await {
            for (stream, file) in [("output", files.stdout), ("error", files.stderr)] {
                file.iter()
                    .for_each(|file| say(format!("the last attempt's standard {stream} goes to {}", file.display())));
            }
        }
        if attempt == 0 && job.ended_ms == 0 {
            say(format!("job {id} has not started yet: `moso explain {id}` shows why"));
        }
        let has_more = self.follow && (job.ended_ms == 0 || attempt < job.attempt);
        if !has_more
            && (print_archive(client, out, job, attempt).await? || print_whole_log(client, out, job, attempt).await?)
        {
            return Ok(out.release()?);
        }
        let (mut parts, mut is_empty) = (client.job_output(id, attempt, self.mode()), true);
        if has_more && out.is_holding() && client.job_output(id, attempt, Mode::Once).try_next().await?.is_none() {
            out.release()?;
        }
        loop {
            let part = tokio::select! {
                part = parts.try_next() => part?,
                () = tokio::time::sleep(BACKLOG_PAUSE), if has_more && !is_empty && out.is_holding() => {
                    out.release()?;
                    continue;
                }
            };
            let Some(part) = part else { break };
            is_empty = false;
            match part.content {
                Content::Data(data) => out.write_all(&data)?,
                Content::Note(note) => say(note),
                _ => {}
            }
        }
        match is_empty && attempt > 0 {
            true if !self.follow && is_running(job, attempt) => say(
                "the job has printed nothing yet. Programs may buffer their output: use `python -u` or `stdbuf -oL`",
            ),
            true => say_empty(client, &job.owner),
            false => {}
        }
        Ok(out.release()?)
    }

    async fn print_task(&self, client: &Client, out: &Output, task: &TaskView) -> Result<()> {
        let id = task.task_id;
        if self.attempt.is_some() {
            let text = format!("--attempt needs a job, but {id} is a task: `moso jobs --task {id}` lists its jobs");
            return Err(Usage(text).into());
        }
        if self.lines.is_some() && self.follow {
            if task.jobs == 1 {
                return self.print_job(client, &client.job(task.first_job_id).await?).await;
            }
            return Err(Usage(format!("-n with --follow needs one job, such as {id}:INDEX")).into());
        }
        let (mut parts, mut is_empty, mut held) = (client.task_output(id, self.mode()), true, VecDeque::<Part>::new());
        let collapses = !self.follow && (self.lines.is_some() || io::stdout().is_terminal() && !out.is_json());
        while let Some(part) = parts.try_next().await? {
            is_empty = false;
            if collapses && part.is_overwritten {
                continue;
            }
            let Some(max) = self.lines.filter(|_| matches!(part.content, Content::Data(_))) else {
                print_line(part, out)?;
                continue;
            };
            if held.back().is_some_and(|last| last.job != part.job) {
                held.drain(..).try_for_each(|part| print_line(part, out))?;
            }
            held.push_back(part);
            held.drain(..held.len().saturating_sub(max));
        }
        held.into_iter().try_for_each(|part| print_line(part, out))?;
        if is_empty {
            say_empty(client, &task.owner);
        }
        Ok(())
    }
}

/// The task with this name, or else the latest task of the schedule with it.
async fn task_or_schedule(client: &Client, target: &Named) -> Result<u64> {
    match (target.to_read(client).await, target) {
        (Err(error), Named::Name(name)) => {
            let schedule = client.schedule(name).info().await.map_err(|_| error)?;
            let manual = last::own(client, &format!("{name}-manual")).await?;
            let manual = manual.first().filter(|task| Some(task.created_ms) > schedule.last_period_ms);
            let none = || {
                names::not_found(format!("the schedule {name:?} has not run yet: `moso schedule run` starts it now"))
            };
            Ok(manual.map(|task| task.task_id).or(schedule.last_task_id).ok_or_else(none)?)
        }
        (found, _) => found,
    }
}

/// Prints a line of a task's output with its job.
fn print_line(Part { job, attempt, content, .. }: Part, out: &Output) -> Result<()> {
    match content {
        Content::Data(line) if out.is_json() => {
            let row = json!({"job_id": job, "attempt": attempt, "text": String::from_utf8_lossy(&line)});
            out.raw(format!("{}\n", terminal::json(&row.to_string())).as_bytes())?;
        }
        Content::Data(line) if io::stdout().is_terminal() => {
            out.note(format!("{job}: {}", terminal::log(&String::from_utf8_lossy(&line))))?
        }
        Content::Data(line) => out.raw(&[format!("{job}: ").as_bytes(), &line].concat())?,
        Content::Note(note) => say(note),
        _ => {}
    }
    Ok(())
}

/// Names the log archive of a PanDA job and prints the payload's output from it. Returns whether it could be read.
async fn print_archive(client: &Client, out: &mut View, job: &JobView, attempt: u32) -> Result<bool> {
    if attempt == 0 || is_running(job, attempt) {
        return Ok(false);
    }
    let files = panda::job_files(client, job, attempt).await;
    let Some(archive) = files.iter().find(|file| file.kind() == DatasetKind::Log && file.state != "failed") else {
        return Ok(false);
    };
    say(format!("the log archive is {}", terminal::line(&panda::described(archive))));
    match moso_data::panda::open_log(archive).await {
        Ok(log) => {
            let kept = job.attempts.iter().find(|kept| kept.number == attempt && is_web(&kept.log_url));
            if let Some(kept) = kept {
                say(format!("the pilot's own log is at {}", kept.log_url.escape_debug()));
            }
            Ok(io::copy(&mut io::BufReader::new(log), out).map(|_| true)?)
        }
        Err(error) => {
            say(format!("showing only the end of the output: {}", terminal::line(&error.to_string())));
            Ok(false)
        }
    }
}

/// Prints the log that the job's queue keeps, and returns whether there is one.
async fn print_whole_log(client: &Client, out: &mut View, job: &JobView, attempt: u32) -> Result<bool> {
    let kept = job.attempts.iter().find(|kept| kept.number == attempt);
    let is_stored =
        attempt == job.attempt && !job.output.is_empty() || kept.is_some_and(|kept| !kept.output.is_empty());
    let url = kept.map_or("", |kept| &kept.log_url);
    let stores = LogStore::of_job(client, job).await?;
    match LogStore::open_any(&stores, job, attempt).await {
        Ok(Some(log)) => return Ok(io::copy(&mut io::BufReader::new(log), out).map(|_| true)?),
        _ if is_web(url) => say(format!("the whole log is at {}", url.escape_debug())),
        // The job may have run at a queue that keeps no logs, and a bucket gets its log only at the end.
        Err(error) if is_stored || is_running(job, attempt) => {
            say(format!("showing only the end of the output, because the full log cannot be read: {error}"))
        }
        Err(error) => return Err(error.into()),
        Ok(None) if attempt == job.attempt || kept.is_some() => {}
        Ok(None) => {
            return Err(Usage(format!("no output is stored for attempt {attempt} of job {}", job.job_id)).into());
        }
    }
    Ok(false)
}

fn is_running(job: &JobView, attempt: u32) -> bool {
    attempt == job.attempt && job.state.parse().is_ok_and(JobState::is_leased)
}

/// The cluster omits stored output that the caller may not read, so to other users it looks like no output.
fn say_empty(client: &Client, owner: &str) {
    if client.options().tls.is_none() || client.user().as_deref() == Some(owner) {
        return say("there is no output");
    }
    say(format!(
        "there is no output, or you do not have permission to see it: only {}, the job's group and operators may read it",
        owner.escape_debug()
    ));
}
