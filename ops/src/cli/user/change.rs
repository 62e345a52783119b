//! `moso task change`, and the options with which `moso retry` changes a task.

use crate::cli::exit::Usage;
use crate::cli::output::Output;
use crate::cli::{input, last};
use anyhow::{Context as _, Result};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use moso_client::{Client, Command};
use moso_data::{Amendment, Parameters};
use moso_proto::step::Role;
use moso_proto::v1::{ActReply, Needs};
use std::path::PathBuf;

#[derive(Debug, Args)]
#[command(next_help_heading = "Changes")]
pub struct Changes {
    /// Cores per job.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    cores: Option<u32>,
    /// Memory per job, such as 2G or 500M.
    #[arg(long, alias = "mem", value_parser = size, value_name = "SIZE")]
    memory: Option<u32>,
    /// Scratch space per job, such as 20G.
    #[arg(long, value_parser = size, value_name = "SIZE")]
    disk: Option<u32>,
    /// Maximum run time of each job, such as 2h or 02:00:00.
    #[arg(long, alias = "time", value_parser = input::seconds, value_name = "TIME")]
    wall_time: Option<u32>,
    /// Queue to move the jobs to, or several queues as with `moso submit --queue`.
    #[arg(long, value_name = "QUEUE", value_parser = NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// New priority, from -10000 to 10000; higher runs first.
    #[arg(long, allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(-10_000..=10_000))]
    priority: Option<i32>,
    /// Apply resource, queue and share changes only to this step: build, work or merge. Default: all steps.
    #[arg(long, value_parser = step)]
    step: Option<Role>,
    /// File or directory to upload, such as a script that you have fixed; may be repeated. Other uploaded files
    /// are kept, and the build step, if any, runs again.
    #[arg(long, value_name = "PATH")]
    send: Vec<PathBuf>,
    /// Corrected table, with the same columns and the rows in the same order. The jobs whose rows have changed
    /// run again.
    #[arg(long, visible_alias = "params", value_name = "FILE")]
    parameters: Option<PathBuf>,
    /// Like --parameters, for a task that was submitted with --each-line.
    #[arg(long, value_name = "FILE", conflicts_with = "parameters")]
    each_line: Option<PathBuf>,
    /// Environment variable to set in all steps; may be repeated. NAME alone passes its current value.
    #[arg(long, value_parser = input::variable, value_name = "NAME[=VALUE]")]
    env: Vec<(String, String)>,
    /// New directory to run the commands in, as with `moso submit --cwd`.
    #[arg(long, value_name = "DIR", value_parser = moso_overview::parse::directory)]
    cwd: Option<String>,
    /// Run the commands in your current directory and environment, as with `moso submit --here`.
    #[arg(long)]
    here: bool,
    /// Allow outputs to overwrite any existing file except an input.
    #[arg(long)]
    overwrite: bool,
    /// New shell command for the build step, which then runs again.
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    build: Option<String>,
    /// New shell command for the merge step, which then runs again.
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    merge: Option<String>,
    /// New command and arguments for the work step. Its files and environment variables are kept.
    #[arg(last = true, value_name = "COMMAND")]
    argv: Vec<String>,
}

impl Changes {
    pub fn sends(&self) -> bool {
        !self.send.is_empty()
    }

    /// Whether the work gets another version.
    pub fn changes_code(&self) -> bool {
        self.sends()
            || self.here
            || self.cwd.is_some()
            || self.build.is_some()
            || !self.env.is_empty()
            || !self.argv.is_empty()
    }

    /// `None`: nothing is to change.
    pub fn amendment(self, share: Option<String>) -> Result<Option<Amendment>> {
        let needs = Needs {
            cores: self.cores.unwrap_or(0),
            memory_mib: self.memory.unwrap_or(0),
            disk_mib: self.disk.unwrap_or(0),
            wall_time_s: self.wall_time.unwrap_or(0),
            ..Needs::default()
        };
        let mut amendment =
            Amendment::default().needs(needs).queue(self.to.unwrap_or_default()).share(share.unwrap_or_default());
        amendment = self.priority.into_iter().fold(amendment, Amendment::priority);
        if self.step.is_some() && amendment == Amendment::default() {
            let text = "--step can only be used when changing the resources, queue or share; to change the \
             build or merge command, \
                        use --build or --merge without --step";
            return Err(Usage(text.into()).into());
        }
        let shell = |script: Option<String>| script.map_or_else(Vec::new, |script| Command::shell(script).argv);
        for (role, argv) in
            [(Role::Build, shell(self.build)), (Role::Work, self.argv), (Role::Merge, shell(self.merge))]
        {
            if !argv.is_empty() {
                amendment = amendment.command(role, argv);
            }
        }
        match (self.parameters, self.each_line) {
            (Some(file), _) => amendment = amendment.parameters(Parameters::read(&file)?),
            (_, Some(file)) => amendment = amendment.parameters(Parameters::read_lines(&file)?),
            (None, None) => {}
        }
        let amendment = self.env.into_iter().fold(amendment, |amendment, (name, value)| amendment.env(name, value));
        let amendment = self.cwd.into_iter().fold(amendment.here(self.here).overwrite(self.overwrite), Amendment::cwd);
        let amendment = self.send.into_iter().fold(amendment, Amendment::send);
        let amendment = self.step.into_iter().fold(amendment, Amendment::only);
        Ok((amendment != Amendment::default()).then_some(amendment))
    }
}

fn size(text: &str) -> Result<u32, String> {
    Some(input::mebibytes(text)?).filter(|mib| *mib > 0).ok_or_else(|| "must be at least 1M".into())
}

fn step(text: &str) -> Result<Role, String> {
    Role::named(text).ok_or_else(|| "expected build, work, merge, watch or close".into())
}

#[derive(Debug, Args)]
pub struct Change {
    /// Task ID or name, or `last`.
    #[arg(value_parser = input::task)]
    task: last::Named,
    /// Share to move the jobs to.
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), help_heading = "Changes")]
    share: Option<String>,
    /// Run at most N of the task's jobs at once; 0 removes the limit. Lowering it does not stop running jobs.
    #[arg(long, value_name = "N", help_heading = "Changes")]
    max_running: Option<u32>,
    /// Order among your own tasks, from -20 to 20; higher starts first. Unlike --priority, it does not change your part of
    /// the queue.
    #[arg(long, allow_negative_numbers = true, help_heading = "Changes", value_parser = clap::value_parser!(i32).range(-20..=20))]
    rank: Option<i32>,
    #[command(flatten)]
    changes: Changes,
}

impl Change {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let amendment = self.changes.amendment(self.share)?;
        let settings = [self.max_running.map(|_| "--max-running"), self.rank.map(|_| "--rank")];
        let settings = Vec::from_iter(settings.into_iter().flatten()).join(" and ");
        if amendment.is_none() && settings.is_empty() {
            let text = "specify what to change: --memory, --wall-time, --cores, --disk, --share, --priority, --to, \
                        --rank, --max-running, --send, --parameters, --env, --cwd, --here, or a command after --";
            return Err(Usage(text.into()).into());
        }
        let id = self.task.one(client).await?;
        // The limit comes first, because the other changes may let many jobs start.
        if let Some(limit) = self.max_running {
            client.set_max_running(id, limit).await?;
        }
        if let Some(rank) = self.rank {
            client.set_rank(id, rank).await?;
        }
        let reply = match amendment {
            Some(amendment) if !settings.is_empty() => {
                amendment.apply(client, id).await.with_context(|| format!("changed only {settings}"))?
            }
            Some(amendment) => amendment.apply(client, id).await?,
            None => ActReply::default(),
        };
        out.show(&reply, |_| format!("task {id} updated"))
    }
}
