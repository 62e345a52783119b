//! `moso task`, `moso tasks`.

use super::act::Act;
use super::change;
use super::data::missing;
use super::extend::Extend;
use super::jobs;
use super::partial::Partial;
use crate::cli::output::{Output, Table, say};
use crate::cli::{input, last};
use crate::format::task::{count_all, counts, has_failed_job, job_ids, step_counts};
use crate::format::text::fields;
use crate::format::{states, text};
use anyhow::Result;
use clap::{Args, Subcommand};
use futures::TryStreamExt;
use moso_client::{Client, Command};
use moso_data::Missing;
use moso_overview::names;
use moso_overview::progress::Progress;
use moso_proto::v1::{Selector, TaskView};
use moso_proto::{JobState, TaskState};
use std::collections::BTreeMap;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Task {
    /// Task ID or name, or `last` for the last task that you submitted from this shell.
    #[arg(value_parser = input::task, required = true, value_name = "TASK")]
    id: Option<last::Named>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Add jobs to a task, even if it has ended. They run the same command, and MOSO_ARRAY_INDEX continues where it
    /// left off.
    Extend(Extend),
    /// Stop watching for new input files (see `moso submit --watch`). The task processes the existing files and then
    /// ends.
    Unwatch {
        /// Task ID or name, or `last`.
        #[arg(value_parser = input::task)]
        task: last::Named,
    },
    /// Change the resources, share, rank, command or limit on running jobs of a task that has not ended.
    Change(Box<change::Change>),
    /// Move the jobs of a task to another queue, like `moso move --task`.
    Move {
        /// Task ID or name, or `last`.
        #[arg(value_parser = input::task)]
        task: last::Named,
        /// Queue to move the jobs to.
        #[arg(long, value_name = "QUEUE")]
        to: String,
    },
}

impl Task {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        match self.action {
            Some(Action::Extend(extend)) => return extend.run(client, out).await,
            Some(Action::Move { task, to }) => return Act::move_task(task, to).run(client, out).await,
            Some(Action::Change(change)) => return change.run(client, out).await,
            Some(Action::Unwatch { task }) => {
                let id = task.one(client).await?;
                moso_data::Extension::new(client, id).unwatch().await?;
                return out
                    .show(&client.task(id).await?, |_| format!("task {id} will check for new files one last time"));
            }
            None => {}
        }
        let task = names::task(client, self.id.unwrap_or(last::LAST.into()).to_read(client).await?).await?;
        let failure = if has_failed_job(&task) && task.state != TaskState::Done.name() {
            jobs::failure(client, task.task_id).await
        } else {
            String::new()
        };
        // The task itself is worth showing even if its jobs cannot be read.
        let progress = Progress::ask(client, &task).await.unwrap_or_else(|_| Progress::of(&task));
        let mut value = serde_json::json!(task);
        if task.ended_ms == 0 {
            value["progress"] = serde_json::json!(progress);
        }
        let mut shown = show(&task, &progress);
        if task.incomplete {
            let lacks = Missing::of(client, &task, missing::SHOWN_MAX).await?;
            let mut table = Table::new(["MISSING FROM THE RESULT"]);
            missing::lines(&lacks).iter().for_each(|line| table.row([line]));
            shown = format!("{}\n\n{}", shown.trim_end(), table.render());
            value["missing"] = serde_json::json!(lacks);
        }
        if let Some(Command { argv, cwd, .. }) = command_of(client, &task).await {
            let line = argv.iter().map(|word| text::quoted(word)).collect::<Vec<_>>().join(" ");
            let rows = fields([("command", &line), ("directory", &cwd.as_deref().unwrap_or_default())]);
            shown = format!("{}\n\n{rows}", shown.trim_end());
            value["command"] = serde_json::json!({ "argv": argv, "cwd": cwd });
        }
        if let Some(typed) = jobs::payload_of(client, &task).await {
            shown = format!("{}\n\n{}", shown.trim_end(), typed.details());
            value["typed"] = serde_json::json!(typed);
        }
        out.show(&value, |_| format!("{}\n\n{failure}", shown.trim_end()).trim_end().to_owned())
    }
}

/// What the task's jobs run. Another user's command is not requested, because the audit log would record a refusal.
async fn command_of(client: &Client, task: &TaskView) -> Option<Command> {
    if client.options().tls.is_some() && client.user().is_some_and(|user| user != task.owner) {
        return None;
    }
    moso_data::command_of(client, task).await.ok().filter(|command| !command.argv.is_empty())
}

#[derive(Debug, Args)]
pub struct Tasks {
    /// Task states, separated by commas: pending, scouting, ready, running, paused, done, finished, failed, aborted.
    #[arg(long = "state", value_delimiter = ',', value_parser = states::of_tasks, value_name = "STATE")]
    states: Vec<TaskState>,
    /// Only tasks whose name contains this text (case-insensitive).
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Only tasks of this queue.
    #[arg(long, default_value = "", hide_default_value = true)]
    queue: String,
    /// Only tasks of this owner.
    #[arg(long, default_value = "", hide_default_value = true)]
    owner: String,
    /// Only tasks of this kind (body type).
    #[arg(long, default_value = "", hide_default_value = true)]
    kind: String,
    /// Search all tasks instead of the newest ones. Among millions of tasks, this takes minutes.
    #[arg(long)]
    all: bool,
    /// List at most this many tasks, the newest first.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    limit: u32,
    #[command(flatten)]
    partial: Partial,
}

impl Tasks {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        self.partial.run(client, async |client| self.list(client, out).await).await
    }

    fn has_name(&self, task: &TaskView) -> bool {
        self.name.as_ref().is_none_or(|part| task.name.to_lowercase().contains(&part.to_lowercase()))
    }

    /// The newest of all matching tasks, with one more than the limit if there are so many.
    async fn search_all(&self, client: &Client, selector: Selector) -> Result<Vec<TaskView>> {
        let (mut all, mut newest) = (client.stream_tasks(selector), BTreeMap::new());
        while let Some(task) = all.try_next().await? {
            newest.extend(self.has_name(&task).then_some(((task.created_ms, task.task_id), task)));
            if newest.len() > self.limit as usize + 1 {
                newest.pop_first();
            }
        }
        Ok(newest.into_values().rev().collect())
    }

    async fn list(self, client: &Client, out: &Output) -> Result<()> {
        let states = self.states.iter().map(|state| state.name().to_owned()).collect();
        let selector = Selector {
            states,
            queue: names::queue(client, &self.queue).await,
            owner: self.owner.clone(),
            ..Selector::default()
        };
        let selection = Selector { kind: self.kind.clone(), ..selector.clone() };
        let searched = if self.name.is_some() { names::SEARCHED } else { self.limit };
        let (mut tasks, has_older) = match self.all {
            true => (self.search_all(client, selection).await?, false),
            false => client.newest_tasks(selection, searched).await?,
        };
        tasks.retain(|task| self.has_name(task));
        let more = tasks.len() + usize::from(has_older) > self.limit as usize;
        if has_older && !more {
            say("only the newest tasks were searched: add --all to search the older ones too");
        }
        if tasks.is_empty() {
            jobs::warn_of_case(client, &selector).await;
        }
        tasks.truncate(self.limit as usize);
        out.show(&tasks, |tasks| list(tasks))?;
        match more {
            true => out.cut(format!("… and older ones: raise --limit (currently {})", self.limit)),
            false => Ok(()),
        }
    }
}

fn list(tasks: &[TaskView]) -> String {
    let mut table = Table::new([
        "TASK",
        "NAME",
        "STATE",
        "QUEUE",
        "OWNER",
        "JOBS",
        "FINISHED",
        "FAILED",
        "CANCELLED",
        "CLOSED",
        "RUNNING",
        "CREATED",
    ]);
    // These columns are left out unless a task has such jobs.
    let [has_cancelled, has_closed] = [JobState::Cancelled, JobState::Closed]
        .map(|wanted| tasks.iter().any(|task| count_all(task, |state| state == wanted) > 0));
    for task in tasks {
        let of = |wanted: JobState| count_all(task, |state| state.counted_as() == wanted);
        let rare = |is_shown: bool, state| if is_shown { of(state).to_string() } else { String::new() };
        table.row([
            &task.task_id,
            &if task.name.is_empty() { format!("({})", task.body_type) } else { task.name.clone() },
            &task.state,
            &task.queue,
            &task.owner,
            &count_all(task, |_| true),
            &of(JobState::Finished),
            &of(JobState::Failed),
            &rare(has_cancelled, JobState::Cancelled),
            &rare(has_closed, JobState::Closed),
            &of(JobState::Running),
            &text::time(task.created_ms),
        ]);
    }
    table.without_empty("CANCELLED").without_empty("CLOSED").render()
}

fn show(task: &TaskView, progress: &Progress) -> String {
    let ends = progress.expected_end_ms.map(|ms| format!("{}, at {}", progress.left(), text::time(ms)));
    let waits = if progress.waits == task.verdict { "" } else { &progress.waits };
    let jobs = if task.jobs == 0 { "0".to_owned() } else { format!("{} ({})", task.jobs, counts(task)) };
    let version = task.changed_ms.last().map(|&ms| format!("{}, since {}", task.changed_ms.len() + 1, text::time(ms)));
    let shown = fields([
        ("task", &task.task_id),
        ("name", &task.name),
        ("key", &task.key),
        ("unique key", &task.unique_key),
        ("state", &task.state),
        ("stopped by", &task.stopped_by),
        ("waits for", &text::ids(&task.after)),
        ("parent", &text::some(task.parent)),
        ("plan", &task.verdict),
        ("progress", &progress.done()),
        ("rate", &progress.rate()),
        ("ends", &ends.unwrap_or_default()),
        ("waits", &waits),
        ("jobs", &jobs),
        ("job ids", &job_ids(task)),
        ("queue", &task.queue),
        ("owner", &task.owner),
        ("group", &task.group),
        ("share", &task.share),
        ("label", &task.label),
        ("priority", &task.priority),
        ("rank", &if task.rank == 0 { String::new() } else { task.rank.to_string() }),
        ("max running", &text::some(task.max_running.into())),
        ("body type", &task.body_type),
        ("created", &text::time(task.created_ms)),
        ("version", &version.unwrap_or_default()),
        ("ended", &text::time(task.ended_ms)),
        ("time", &text::between_ms(task.created_ms, task.ended_ms)),
    ]);
    // A single step is the task itself.
    if task.steps.len() < 2 {
        return shown;
    }
    let mut table = Table::new(["STEP", "JOBS", "FIRST JOB", "STATES", "PLAN"]);
    for step in &task.steps {
        let first = text::some(if step.jobs > 0 { step.first_job_id } else { 0 });
        table.row([&step.step, &step.jobs, &first, &step_counts(step), &step.verdict]);
    }
    format!("{shown}\n{}", table.render())
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::v1::StateCount;

    #[test]
    fn jobs_are_counted_by_state() {
        let states = [("finished", 5), ("failed", 2), ("closed", 1), ("sent", 3), ("running", 4), ("waiting", 0)];
        let task = TaskView {
            task_id: 9,
            first_job_id: 10,
            jobs: 15,
            counts: states.map(|(state, jobs)| StateCount { state: state.into(), jobs }).to_vec(),
            ..TaskView::default()
        };
        assert_eq!(count_all(&task, JobState::is_leased), 7);
        assert_eq!(count_all(&task, JobState::is_final), 8);
        assert_eq!(counts(&task), "5 finished, 2 failed, 1 closed, 3 sent, 4 running");
        assert!(show(&task, &Progress::of(&task)).contains("10 to 24"));
        let table = list(&[task]);
        let rows: Vec<Vec<_>> = table.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(rows[0][5..10], ["JOBS", "FINISHED", "FAILED", "CLOSED", "RUNNING"]);
        assert!(rows[1].join(" ").contains("15 5 2 1 7"), "{table}");
    }
}
