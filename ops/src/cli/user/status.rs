//! `moso status` and `moso top`: whether all is well, and what runs.

use crate::cli::exit::{self, Usage};
use crate::cli::input;
use crate::cli::output::{Output, Table};
use crate::cli::survey::{Survey, survey};
use crate::format::exclusions::{self, Decision};
use crate::format::{health, terminal, text};
use anyhow::Result;
use clap::Args;
use console::{Term, truncate_str};
use futures::future::join_all;
use moso_client::Client;
use moso_overview::progress::Progress;
use moso_overview::waits::{self, Totals};
use moso_proto::TaskState;
use moso_proto::v1::{Selector, TaskView, WaitCause};
use moso_proto::view::QueueView;
use serde::Serialize;
use std::cmp::Reverse;
use std::time::Duration;

/// Rows of the two tables.
const QUEUES: usize = 8;
const TASKS: u32 = 12;
/// In a troubled cluster, the problems matter more than the lists.
const TROUBLED_TIMEOUT: Duration = Duration::from_secs(5);
const BAR: u64 = 10;
const NAME_WIDTH: usize = 24;

#[derive(Debug, Args)]
pub struct Status {
    /// Only tasks of this owner.
    #[arg(long, default_value = "", hide_default_value = true)]
    owner: String,
}

#[derive(Debug, Args)]
pub struct Top {
    #[command(flatten)]
    status: Status,
    /// Refresh interval. With --json, each update is printed as one line.
    #[arg(long, default_value = "2s", value_parser = input::seconds, value_name = "TIME")]
    every: u32,
}

#[derive(Serialize)]
struct Now {
    cluster: String,
    totals: Totals,
    /// Whether the totals include all shards.
    is_complete: bool,
    problems: Vec<String>,
    /// Those with jobs, the busiest first.
    queues: Vec<QueueView>,
    /// The newest that have not ended.
    tasks: Vec<Live>,
    more_tasks: bool,
}

#[derive(Serialize)]
struct Live {
    #[serde(flatten)]
    task: TaskView,
    progress: Progress,
}

impl Status {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        out.show(&self.ask(client).await?, show)
    }

    async fn ask(&self, client: &Client) -> Result<Now> {
        let Survey { status, problems, .. } = survey(client).await?;
        let is_troubled = problems.iter().any(|problem| problem.urgent);
        let told = |problem: health::Problem| format!("{} {}", problem.text, problem.advice);
        let mut problems: Vec<String> = problems.into_iter().map(told).collect();
        let (cluster, mut tasks, mut more_tasks) = (status.cluster, Vec::new(), false);
        problems.extend(waits::silent_workers(client).await.map(|text| format!("{text}: see `moso workers`.")));
        let details = async {
            problems.extend(waits::find(client, &cluster).await?.into_iter().map(|wait| wait.text));
            let decided =
                exclusions::current(client.find_objects(moso_proto::exclusion::KIND).await.unwrap_or_default());
            problems.extend(decided.iter().filter(|one| one.excludes()).take(QUEUES).map(Decision::told));
            let states = TaskState::LIVE.map(|state| state.name().to_owned()).to_vec();
            let selector = Selector { states, owner: self.owner.clone(), ..Selector::default() };
            (tasks, more_tasks) = client.newest_tasks(selector, TASKS).await?;
            anyhow::Ok(())
        };
        let listed = match (waits::can_list(&cluster), is_troubled) {
            (true, false) => details.await.map(|()| true)?,
            (true, true) => matches!(tokio::time::timeout(TROUBLED_TIMEOUT, details).await, Ok(Ok(()))),
            (false, _) => {
                drop(details);
                false
            }
        };
        problems.extend(
            (!listed).then(|| "Cannot list all tasks. Run `moso tasks --partial` to list the available ones.".into()),
        );
        let is_complete = cluster.shards.iter().all(|shard| shard.shard == 0 || shard.leader > 0);
        let live = async |task| {
            let progress = Progress::ask(client, &task).await.unwrap_or_else(|_| Progress::of(&task));
            Live { task, progress }
        };
        let (totals, mut queues) = (Totals::of(&cluster), cluster.queues);
        queues.retain(|queue| queue.ready + queue.leased > 0);
        queues.sort_by_key(|queue| Reverse(queue.ready + queue.leased));
        let tasks = join_all(tasks.into_iter().map(live)).await;
        Ok(Now { cluster: cluster.cluster, totals, is_complete, problems, queues, tasks, more_tasks })
    }
}

impl Top {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let screen = Term::stdout();
        let pause = Duration::from_secs(self.every.into());
        while out.is_json() {
            out.raw((terminal::json(&serde_json::to_string(&self.status.ask(client).await?)?) + "\n").as_bytes())?;
            tokio::time::sleep(pause).await;
        }
        if !screen.is_term() {
            return Err(Usage("`moso top` requires a terminal: use `moso status` instead".into()).into());
        }
        screen.clear_screen()?;
        loop {
            let text = match self.status.ask(client).await {
                Ok(now) => show(&now),
                Err(error) => format!("trying again: {}", exit::explain(&error)),
            };
            let text = terminal::lines(&format!("{}; press Ctrl-C to quit\n{text}", text::time(text::now_ms())));
            let (rows, columns) = screen.size();
            let lines = text.lines().take(usize::from(rows).saturating_sub(1));
            // Each line replaces the old one, because clearing the screen first would flicker.
            let lines: String = lines
                .map(|line| format!("{}\x1b[K\n", truncate_str(line, usize::from(columns).max(2) - 1, "…")))
                .collect();
            screen.write_str(&format!("\x1b[H{lines}\x1b[J"))?;
            tokio::time::sleep(pause).await;
        }
    }
}

fn show(now: &Now) -> String {
    let Totals { running, ready, deferred, workers, nodes, nodes_up, .. } = now.totals;
    let [running, ready, deferred] = [running, ready, deferred].map(text::count);
    let jobs = match now.is_complete {
        true => format!("{running} running, {ready} ready, {deferred} deferred"),
        false => "unknown".to_owned(),
    };
    let mut shown = format!(
        "cluster {}: {nodes_up} of {} up, {}; jobs: {jobs}\n",
        now.cluster,
        text::counted(nodes, "node"),
        text::counted(workers, "worker")
    );
    shown.extend(now.problems.iter().map(|problem| format!("! {}\n", terminal::line(problem))));
    if !now.queues.is_empty() {
        let mut table = Table::new(["QUEUE", "RUNNING", "READY", "WAITING WORKERS"]);
        now.queues
            .iter()
            .take(QUEUES)
            .for_each(|queue| table.row([&queue.queue, &queue.leased, &queue.ready, &queue.waiting_workers]));
        shown += &format!("\n{}", table.render());
        shown += if now.queues.len() > QUEUES { "… and more: `moso queues`\n" } else { "" };
    }
    if !now.tasks.is_empty() {
        let mut table = Table::new(["TASK", "NAME", "OWNER", "PROGRESS", "DONE", "FAILED", "ENDS"]);
        for Live { task, progress } in &now.tasks {
            let bar: String = (0..BAR).map(|at| if at < progress.percent * BAR / 100 { '█' } else { '░' }).collect();
            let ends = match progress.waits.as_str() {
                "" if task.state == TaskState::Pending.name() => task.verdict.clone(),
                "" => progress.left(),
                why if matches!(progress.cause, WaitCause::OtherJobs | WaitCause::OtherTasks) => why.to_owned(),
                why => format!("waits: {why}"),
            };
            let (name, percent) = (truncate_str(&task.name, NAME_WIDTH, "…"), format!("{} %", progress.percent));
            table.row([&task.task_id, &name, &task.owner, &bar, &percent, &progress.unsuccessful, &ends]);
        }
        shown += &format!("\n{}", table.render());
        shown += if now.more_tasks { "… and older ones: `moso tasks`\n" } else { "" };
    }
    shown
}
