//! `moso kill`, `hold`, `release`, `retry`, `priority`, `move`: actions on jobs.

use super::change::Changes;
use super::data::missing::{self, BadInputs};
use super::jobs::{Filter, check_numbers};
use crate::cli::exit::Usage;
use crate::cli::input;
use crate::cli::last::Named;
use crate::cli::output::{Output, Table, say};
use crate::cli::progress::follow;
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
use moso_proto::v1::{self, ActRefusal, ActRequest, Selector};

#[derive(Debug, Args)]
pub struct Target {
    /// Tasks: IDs, names, ranges such as 5-9, or `last`. The same as --task. TASK:INDEX, such as scan:3 or
    /// scan:3-5, selects jobs by their array index.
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
    #[command(alias = "cancel")]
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
    /// Release held jobs, and resume paused tasks.
    ///
    /// A job that was held while it waited goes back to waiting.
    Release {
        #[command(flatten)]
        target: Target,
        /// Also start jobs that are waiting for a start time, a retry, other tasks, scout jobs or an input transfer.
        #[arg(long)]
        now: bool,
        /// The default.
        #[arg(long, hide = true, conflicts_with = "now")]
        held: bool,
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
    /// resource requirements, queue, command, files, environment or table, and split its jobs or exclude bad input files.
    Retry(Box<Retry>),
    /// Delete ended jobs with their payloads and returned values.
    ///
    /// This cannot be undone. The history keeps its rows, and files that the jobs have written are not touched.
    Delete {
        #[command(flatten)]
        target: Target,
        /// Also delete jobs that cannot be written to the history. They may then be missing from it for good, and so
        /// from usage reports.
        #[arg(long)]
        force: bool,
    },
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
    /// Number of additional attempts; also applies to jobs that have not ended. Default: ended jobs get their original
    /// number of attempts again.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    attempts: Option<u32>,
    /// Share to move the jobs to.
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), value_name = "SHARE", help_heading = "Changes")]
    to_share: Option<String>,
    #[command(flatten)]
    changes: Changes,
    #[command(flatten)]
    bad_inputs: BadInputs,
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
                return target
                    .run(kill.request(client, selector.clone()).await?, selector, client, out)
                    .await
                    .map(drop);
            }
            Act::Delete { target, force } => (target, Action::Delete(v1::Delete { force })),
            Act::Hold { target, reason } => (target, Action::Hold(v1::Hold { reason })),
            Act::Release { target, now, held: _ } => (target, Action::Release(v1::Release { now })),
            Act::Move { target, to } => (target, Action::Move(v1::Move { queue: to })),
            Act::Priority { target, priority } => (target, Action::Priority(v1::SetPriority { priority })),
        };
        let (selector, holds) = (target.selector(client).await?, matches!(action, Action::Hold(_)) && !target.dry_run);
        let request = ActRequest { dry_run: target.dry_run, ..ActRequest::new(selector.clone(), action) };
        let changed = target.run(request, selector, client, out).await?;
        if holds && changed > 0 && target.filter.queue.is_some() && !out.is_json() {
            say("jobs that arrive later are not held: `moso queue pause` stops those too");
        }
        Ok(())
    }
}

impl Retry {
    async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let selector = self.target.selector(client).await?;
        let action = Action::Retry(v1::Retry { attempts: self.attempts.unwrap_or(0), finished: self.finished });
        let request = ActRequest { dry_run: self.target.dry_run, ..ActRequest::new(selector.clone(), action) };
        let sends = self.changes.sends();
        let mut running = 0;
        for &task in selector.tasks.iter().filter(|_| self.finished && !self.changes.changes_code()) {
            running += client.task(task).await.map_or(0, |task| count(&task, JobState::is_leased));
        }
        let amendment = self.bad_inputs.add_to(self.changes.amendment(self.to_share)?);
        let retry = async |progress: &dyn Fn(u64)| Ok(moso_actions::retry(client, request, amendment, progress).await?);
        let reply = follow(self.target.dry_run, retry).await?;
        if running > 0 {
            say(format!(
                "running jobs ({running}) are not restarted: to include them, wait for them or kill them first"
            ));
        }
        if reply.changed == 0 {
            Target::check_kinds(client, &selector).await?;
        }
        if let ([task], false, 0) = (&selector.tasks[..], self.finished, reply.matched)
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
        if let [task] = selector.tasks[..]
            && let Ok(task) = client.task(task).await
        {
            // The retry has been made, so a failure to add this must not fail the command.
            let _ = missing::tell(client, &task).await;
        }
        let jobs = if reply.jobs.is_empty() { String::new() } else { format!(": {}", text::ids(&reply.jobs)) };
        let done = if self.target.dry_run { "would run again" } else { "run again" };
        out.show(&reply, |reply| {
            format!("{}, {} {done}{jobs}\n{}", matching(reply.matched), reply.changed, refused(&reply.refused))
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
        if selector.is_unbounded() {
            let help = "specify a task, or select jobs with --job, --task, --queue, --kind, --state, --owner, --group, \
                        --share or --label";
            return Err(Usage(help.into()).into());
        }
        Ok(selector)
    }

    /// Returns the number of jobs that have changed.
    async fn run(&self, request: ActRequest, selector: Selector, client: &Client, out: &Output) -> Result<u64> {
        let changed = match (&request.action, self.dry_run) {
            (Some(Action::Delete(_)), true) => "would be deleted",
            (Some(Action::Delete(_)), false) => "deleted",
            (_, true) => "would change",
            (_, false) => "changed",
        };
        let done =
            follow(self.dry_run, async |progress| Ok(client.act_with_progress(request, progress).await?)).await?;
        let reply = done.result.unwrap_or_default();
        if reply.changed == 0 {
            Target::check_kinds(client, &selector).await?;
        }
        out.show(&reply, |reply| {
            format!("{}, {} {changed}\n{}", matching(reply.matched), reply.changed, refused(&reply.refused))
        })?;
        if reply.waiting > 0 {
            let waiting = format!(
                "jobs that wait for a start time, a retry, other tasks, scouts or their input ({}) keep waiting: add \
                 --now to start them",
                reply.waiting
            );
            // Whoever names jobs that are not held expects them to start.
            if reply.changed == 0 && !(selector.tasks.is_empty() && selector.jobs.is_empty()) {
                bail!(waiting);
            }
            say(waiting);
        }
        check(reply.changed, &reply.refused, reply.interrupted).map(|()| reply.changed)
    }
}

fn matching(jobs: u64) -> String {
    text::plural(jobs, "job matches", "jobs match")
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
