//! `moso kill`, `hold`, `release`, `retry`, `priority`, `move`: actions on jobs.

use super::change::Changes;
use super::jobs::{Filter, check_numbers};
use crate::cli::exit::Usage;
use crate::cli::input;
use crate::cli::last::Named;
use crate::cli::output::{Output, Table, say};
use crate::format::task::count;
use crate::format::text;
use anyhow::{Result, bail};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use moso_actions::Kill;
use moso_client::Client;
use moso_data::Amendment;
use moso_proto::JobState;
use moso_proto::v1::act_request::Action;
use moso_proto::v1::{self, ActRefusal, ActReply, ActRequest, AgainRequest, Selector};
use std::time::Duration;

#[derive(Debug, Args)]
pub struct Target {
    /// Tasks: IDs, names, ranges such as 5-9, or `last`. The same as --task.
    #[arg(value_delimiter = ',', value_parser = input::tasks, value_name = "TASK")]
    named: Vec<Named>,
    #[command(flatten)]
    filter: Filter,
    /// Show what would change without changing anything.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Subcommand)]
pub enum Act {
    /// Kill jobs.
    Kill {
        #[command(flatten)]
        target: Target,
        /// Kill code recorded with the jobs.
        #[arg(long, default_value_t = 9)]
        code: u32,
        /// Let running jobs finish their current attempt, but do not retry them.
        #[arg(long)]
        soft: bool,
        /// Also kill all downstream tasks: those that wait for these tasks or read their outputs, directly or
        /// indirectly. Applies only to whole tasks.
        #[arg(long)]
        followers: bool,
    },
    /// Hold jobs so that they do not start.
    ///
    /// Running jobs continue, but are not retried until they are released.
    Hold {
        #[command(flatten)]
        target: Target,
        /// Reason for the hold, shown to users.
        #[arg(long, default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// Release held or waiting jobs.
    ///
    /// This includes jobs that are waiting for a start time, for other tasks or for their task's scout jobs.
    Release {
        #[command(flatten)]
        target: Target,
    },
    /// Move jobs to another queue.
    ///
    /// Running jobs are moved only if their current attempt fails.
    Move {
        #[command(flatten)]
        target: Target,
        /// Queue to move the jobs to.
        #[arg(long, value_name = "QUEUE")]
        to: String,
    },
    /// Retry jobs that did not succeed.
    ///
    /// Jobs that were closed because of them are retried too. When you retry a whole task, you can also change its
    /// resource requirements, queue, command, files, environment or table.
    Retry(Box<Retry>),
    /// Change the priority of jobs.
    Priority {
        /// New priority, from -10000 to 10000; higher runs first.
        #[arg(allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(-10_000..=10_000))]
        priority: i32,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Debug, Args)]
pub struct Retry {
    #[command(flatten)]
    target: Target,
    /// Also run finished jobs again, for example to remake a lost output. Merges that read their outputs are redone.
    #[arg(long)]
    finished: bool,
    /// Only jobs that ended with this exit code or error code.
    #[arg(long, value_name = "CODE", allow_negative_numbers = true)]
    error: Option<i32>,
    /// Only jobs that ended within this time, such as 2h.
    #[arg(long, value_parser = input::offset, value_name = "TIME")]
    since: Option<Duration>,
    /// Only jobs that ended longer ago than this.
    #[arg(long, value_parser = input::offset, value_name = "TIME")]
    before: Option<Duration>,
    /// Number of additional attempts; also applies to jobs that have not ended. Default: ended jobs get their original
    /// number of attempts again.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    attempts: Option<u32>,
    /// Share to move the jobs to.
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), value_name = "SHARE", help_heading = "Changes")]
    to_share: Option<String>,
    #[command(flatten)]
    changes: Changes,
}

impl Act {
    pub fn move_task(task: Named, to: String) -> Act {
        Act::Move { target: Target { named: vec![task], filter: Filter::default(), dry_run: false }, to }
    }

    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let (target, action) = match self {
            Act::Retry(retry) => return retry.run(client, out).await,
            Act::Kill { target, code, soft, followers } => {
                let mut kill = Kill::default();
                (kill.code, kill.soft, kill.downstream, kill.dry_run) = (code, soft, followers, target.dry_run);
                let selector = target.selector(client).await?;
                let reply = kill.run(client, selector.clone()).await?;
                return target.report(&reply, &selector, client, out).await;
            }
            Act::Hold { target, reason } => (target, Action::Hold(v1::Hold { reason })),
            Act::Release { target } => (target, Action::Release(v1::Release {})),
            Act::Move { target, to } => (target, Action::Move(v1::Move { queue: to })),
            Act::Priority { target, priority } => (target, Action::Priority(v1::SetPriority { priority })),
        };
        target.act(action, client, out).await
    }
}

impl Retry {
    async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let selector = self.target.selector(client).await?;
        let ago = |time: Option<Duration>| time.map_or(0, |t| text::now_ms().saturating_sub(t.as_millis() as u64));
        let request = AgainRequest {
            selector: Some(selector.clone()),
            error: self.error,
            from_ms: ago(self.since),
            to_ms: ago(self.before),
            attempts: self.attempts.unwrap_or(0),
            dry_run: self.target.dry_run,
            finished: self.finished,
            ..AgainRequest::default()
        };
        let (sends, changes_merge) = (self.changes.sends(), self.changes.changes_merge());
        let mut running = 0;
        for &task in selector.tasks.iter().filter(|_| self.finished) {
            running += client.task(task).await.map_or(0, |task| count(&task, JobState::is_leased));
        }
        let reply = moso_actions::retry(client, request, self.changes.amendment(self.to_share)?).await?;
        if running > 0 {
            say(format!(
                "running jobs ({running}) are not restarted: to include them, wait for them or kill them first"
            ));
        }
        if reply.changed == 0 {
            Target::check_kinds(client, &selector).await?;
        }
        if let ([task], false, 0) = (&selector.tasks[..], self.finished || changes_merge, reply.matched)
            && client
                .task(*task)
                .await
                .is_ok_and(|task| count(&task, |state| state == JobState::Finished) == task.jobs && task.jobs > 0)
        {
            say(format!("all jobs of task {task} have finished: add --finished to run them all again"));
        }
        if let ([task], false, 1..) = (&selector.tasks[..], sends, reply.changed)
            && Amendment::has_sent_files(client, *task).await.unwrap_or(false)
        {
            say(format!(
                "the jobs will reuse the files uploaded earlier; to replace one, run `moso retry {task} --send FILE`"
            ));
        }
        let jobs = if reply.jobs.is_empty() { String::new() } else { format!(": {}", text::ids(&reply.jobs)) };
        let done = if self.target.dry_run { "would run again" } else { "run again" };
        out.show(&reply, |reply| {
            format!("{} jobs match, {} {done}{jobs}\n{}", reply.matched, reply.changed, refused(&reply.refused))
        })?;
        check(reply.changed, &reply.refused, reply.interrupted)
    }
}

impl Target {
    /// Explains a job's number that was given as a task's, and the other way round. The reply tells of unknown ones.
    async fn check_kinds(client: &Client, selector: &Selector) -> Result<()> {
        match (&selector.tasks[..], &selector.jobs[..]) {
            ([id], []) if client.job(*id).await.is_ok() => check_numbers(client, selector).await,
            ([], [id]) if client.task(*id).await.is_ok() => check_numbers(client, selector).await,
            _ => Ok(()),
        }
    }

    async fn selector(&self, client: &Client) -> Result<Selector> {
        let tasks = [&self.named[..], &self.filter.tasks].concat();
        let selector = Filter { tasks, ..self.filter.clone() }.selector(client, true).await?;
        if selector == Selector::default() {
            let help = "specify a task, or select jobs with --job, --task, --queue, --state, --owner, --group, \
             --share or --label";
            return Err(Usage(help.into()).into());
        }
        Ok(selector)
    }

    async fn act(self, action: Action, client: &Client, out: &Output) -> Result<()> {
        let (selector, action, dry_run) = (self.selector(client).await?, Some(action), self.dry_run);
        let reply =
            client.act(ActRequest { selector: Some(selector.clone()), action, dry_run, actor: String::new() }).await?;
        self.report(&reply, &selector, client, out).await
    }

    async fn report(&self, reply: &ActReply, selector: &Selector, client: &Client, out: &Output) -> Result<()> {
        if reply.changed == 0 {
            Target::check_kinds(client, selector).await?;
        }
        let changed = if self.dry_run { "would change" } else { "changed" };
        out.show(reply, |reply| {
            format!("{} jobs match, {} {changed}\n{}", reply.matched, reply.changed, refused(&reply.refused))
        })?;
        check(reply.changed, &reply.refused, reply.interrupted)
    }
}

fn refused(refused: &[ActRefusal]) -> String {
    if refused.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["JOBS", "EXAMPLE", "NOT CHANGED BECAUSE"]);
    for refusal in refused {
        table.row([&refusal.jobs, &refusal.example, &refusal.reason]);
    }
    table.render()
}

fn check(changed: u64, refused: &[ActRefusal], interrupted: bool) -> Result<()> {
    if interrupted {
        say("the action was interrupted and then completed: more jobs may have changed than are counted here");
    }
    if changed == 0 && !refused.is_empty() {
        bail!(if interrupted { "no job is known to have changed" } else { "no job was changed" });
    }
    Ok(())
}
