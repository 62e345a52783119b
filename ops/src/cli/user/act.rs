//! `moso kill`, `hold`, `release`, `retry`, `priority`, `move`: actions on jobs.

use super::change::Changes;
use super::jobs::{Filter, check_numbers};
use crate::cli::exit::Usage;
use crate::cli::input;
use crate::cli::last::Named;
use crate::cli::output::{Output, Table, say};
use crate::format::text;
use anyhow::{Result, bail};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use futures::TryStreamExt as _;
use moso_client::{Client, Code};
use moso_data::Amendment;
use moso_proto::TaskState;
use moso_proto::v1::act_request::Action;
use moso_proto::v1::{self, ActRefusal, ActRequest, AgainReply, AgainRequest, FindRequest, Selector};
use std::collections::BTreeMap;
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
    /// resource requirements, queue or command.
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
    /// Only jobs that ended with this exit code or error code.
    #[arg(long, value_name = "CODE", allow_negative_numbers = true)]
    error: Option<i32>,
    /// Only jobs that ended within this time, such as 2h.
    #[arg(long, value_parser = input::duration, value_name = "TIME")]
    since: Option<Duration>,
    /// Only jobs that ended longer ago than this.
    #[arg(long, value_parser = input::duration, value_name = "TIME")]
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
            Act::Kill { mut target, code, soft, followers } => {
                if followers {
                    target.add_followers(client).await?;
                }
                let kill = if soft { Action::Finish(v1::Finish { code }) } else { Action::Kill(v1::Kill { code }) };
                (target, kill)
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
            ..AgainRequest::default()
        };
        let sends = self.changes.sends();
        let reply = match self.changes.amendment(self.to_share)? {
            Some(amendment) => retry_changed(client, &amendment, request).await?,
            None if has_changed_inputs(client, &request).await => {
                retry_changed(client, &Amendment::default(), request).await?
            }
            None => client.again(request).await?,
        };
        if reply.changed == 0 {
            Target::check_kinds(client, &selector).await?;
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
        check(reply.changed, &reply.refused)
    }
}

/// The tasks that a request retries as a whole. `None`: it has other filters.
fn whole_tasks(request: &AgainRequest) -> Option<Vec<u64>> {
    let tasks = request.selector.as_ref().map(|selector| selector.tasks.clone()).unwrap_or_default();
    let selector = Some(Selector { tasks: tasks.clone(), ..Selector::default() });
    (*request == AgainRequest { selector, attempts: request.attempts, ..AgainRequest::default() }).then_some(tasks)
}

async fn has_changed_inputs(client: &Client, request: &AgainRequest) -> bool {
    for task in whole_tasks(request).unwrap_or_default() {
        // The retry itself reports a task that cannot be read.
        if Amendment::has_changed_inputs(client, task).await.unwrap_or(false) {
            return true;
        }
    }
    false
}

/// Changes whole tasks and retries them.
async fn retry_changed(client: &Client, amendment: &Amendment, request: AgainRequest) -> Result<AgainReply> {
    let Some(mut tasks) = whole_tasks(&request) else {
        let text = "settings can be changed only when retrying whole tasks: specify the tasks without other \
         filters or --dry-run (to \
         change the queue, use --to)";
        return Err(Usage(text.into()).into());
    };
    tasks.sort_unstable();
    tasks.dedup();
    let mut all = AgainReply::default();
    for (done, &task) in tasks.iter().enumerate() {
        let reply = match amendment.retry(client, task, request.attempts).await {
            Err(error) if done > 0 => {
                let text = format!(
                    "retried {}, then failed to retry task {task} and skipped any remaining \
                 tasks",
                    text::ids(&tasks[..done])
                );
                return Err(anyhow::Error::new(error).context(text));
            }
            reply => reply?,
        };
        (all.matched, all.changed) = (all.matched + reply.matched, all.changed + reply.changed);
        all.refused.extend(reply.refused);
        all.jobs.extend(reply.jobs);
    }
    Ok(all)
}

/// Each task that reads the outputs of another and has not ended, after that other one.
async fn readers(client: &Client) -> Result<Vec<(u64, u64)>> {
    let (mut found, mut request) =
        (Vec::new(), FindRequest { since_ms: u64::MAX, limit: 10_000, ..FindRequest::default() });
    loop {
        let page = match client.find_tasks(request.clone()).await {
            // A cluster with older nodes has no such tasks.
            Err(error) if error.code() == Some(Code::WrongState) => return Ok(found),
            page => page?,
        };
        found.extend(page.tasks.iter().filter(|task| task.parent > 0).map(|task| (task.parent, task.task_id)));
        if page.cursor.is_empty() {
            return Ok(found);
        }
        request.cursor = page.cursor;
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

    /// Adds the tasks that wait for the selected ones or read their outputs, directly or not.
    async fn add_followers(&mut self, client: &Client) -> Result<()> {
        let selector = self.selector(client).await?;
        let mut found = selector.tasks.clone();
        if found.is_empty() || selector != (Selector { tasks: found.clone(), ..Selector::default() }) {
            return Err(Usage(
                "--followers needs --task or a TASK argument, and cannot be combined with other filters".into(),
            )
            .into());
        }
        let mut followers: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        let pending = Selector { states: vec![TaskState::Pending.name().to_owned()], ..Selector::default() };
        for task in client.stream_tasks(pending).try_collect::<Vec<_>>().await? {
            task.after.iter().for_each(|&after| followers.entry(after).or_default().push(task.task_id));
        }
        readers(client).await?.into_iter().for_each(|(parent, task)| followers.entry(parent).or_default().push(task));
        let mut at = 0;
        while let Some(task) = found.get(at) {
            found.extend(followers.remove(task).unwrap_or_default());
            at += 1;
        }
        found.sort_unstable();
        found.dedup();
        (self.named, self.filter.tasks) = (Vec::new(), found.into_iter().map(Named::from).collect());
        Ok(())
    }

    async fn act(self, action: Action, client: &Client, out: &Output) -> Result<()> {
        let (selector, action, dry_run) = (self.selector(client).await?, Some(action), self.dry_run);
        let reply =
            client.act(ActRequest { selector: Some(selector.clone()), action, dry_run, actor: String::new() }).await?;
        if reply.changed == 0 {
            Target::check_kinds(client, &selector).await?;
        }
        let changed = if dry_run { "would change" } else { "changed" };
        out.show(&reply, |reply| {
            format!("{} jobs match, {} {changed}\n{}", reply.matched, reply.changed, refused(&reply.refused))
        })?;
        check(reply.changed, &reply.refused)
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

fn check(changed: u64, refused: &[ActRefusal]) -> Result<()> {
    if changed == 0 && !refused.is_empty() {
        bail!("no job was changed");
    }
    Ok(())
}
