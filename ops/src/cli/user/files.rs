//! The options of `moso submit` for the files that a task sends along, reads and writes.

use crate::cli::output::say;
use crate::cli::{input, last};
use crate::format::text;
use anyhow::Result;
use clap::Args;
use moso_client::Client;
use moso_client::v1::TaskView;
use moso_data::outputs::Outputs;
use moso_data::{FileTask, JOB_FILES_MAX, SplitRule, Submitted, TaskFiles};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Default, Args)]
pub struct FileArgs {
    /// Files that the jobs read, of which each gets its part: a folder such as file:/data/run7 or s3://BUCKET/run7, a
    /// dataset such as rucio:SCOPE:NAME, a pattern, a file, or @FILE for a list. Workers must see folders under the same path. `{inputs}` in the command
    /// stands for the files of a job. May be repeated. Or task:17, also task:last or task:NAME, for the outputs of that task as they
    /// come.
    #[arg(long, value_name = "FILES", conflicts_with_all = ["array", "body_file"])]
    input: Vec<String>,
    /// Look for new input files this often, such as 5m, until `moso task unwatch`. A job does that, so this command need
    /// not stay. A file is taken once it has not changed for this long.
    #[arg(long, value_name = "TIME", requires = "input", value_parser = input::seconds)]
    watch: Option<u32>,
    /// Input files of each job. Default: 1, or as many as --size-per-job allows.
    #[arg(long, value_name = "N", requires = "input", value_parser = clap::value_parser!(u32).range(1..=JOB_FILES_MAX.into()))]
    files_per_job: Option<u32>,
    /// Size of each job's input files together, such as 10G. A larger file has a job of its own.
    #[arg(long, value_name = "SIZE", requires = "input", value_parser = input::mebibytes)]
    size_per_job: Option<u32>,
    /// Run time of each job, such as 2h, as the size of its input files and an earlier task let expect (--like).
    #[arg(long, value_name = "TIME", requires_all = ["input", "like"], conflicts_with = "size_per_job", value_parser = input::duration)]
    time_per_job: Option<Duration>,
    /// Task whose jobs have run the same command, or `last`.
    #[arg(long, value_name = "TASK", requires = "time_per_job", value_parser = input::task)]
    like: Option<last::Named>,
    /// Events of each job. In the command, `{events}` stands for their number, `{skip}` for those to skip in the job's
    /// file, and `{first}` for the number of the first one in the task, from 1.
    #[arg(long, value_name = "N", conflicts_with_all = ["array", "body_file", "files_per_job", "size_per_job", "time_per_job"], value_parser = clap::value_parser!(u64).range(1..))]
    events_per_job: Option<u64>,
    /// Events in each input file. A list can give each file its own number, as FILE^EVENTS.
    #[arg(long, value_name = "N", requires_all = ["input", "events_per_job"], value_parser = clap::value_parser!(u64).range(1..))]
    events_per_file: Option<u64>,
    /// All events of a task without input files, such as a simulation.
    #[arg(long, value_name = "N", requires = "events_per_job", conflicts_with_all = ["input", "events_per_file"], value_parser = clap::value_parser!(u64).range(1..))]
    events: Option<u64>,
    /// Seed of the first job; each further one gets the next number. `{seed}` in the command stands for it.
    #[arg(long, value_name = "N", conflicts_with = "body_file", value_parser = clap::value_parser!(u64).range(..=i64::MAX as u64))]
    seed: Option<u64>,
    /// File or folder that each job gets in a folder of its own, where it then runs; `.` for all files of this folder.
    /// May be repeated.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["cwd", "body_file"])]
    send: Vec<PathBuf>,
    /// A further output of each job beside --output, such as log=file:/data/logs: `{output.log}` in the command then
    /// stands for a file there. May be repeated.
    #[arg(long, value_name = "LABEL=LOCATION", value_parser = input::assignment)]
    extra_output: Vec<(String, String)>,
    /// File to which each job writes its standard output as it runs, such as 'logs/{index}.out', or a folder that ends
    /// with /. It may also have {name}, {stem}, parameters, {task}, {job} and {attempt}. Workers must see it under the same path.
    #[arg(long, value_name = "FILE", conflicts_with = "body_file")]
    stdout: Option<String>,
    /// The same for the standard error. It may be the file of --stdout.
    #[arg(long, value_name = "FILE", conflicts_with = "body_file")]
    stderr: Option<String>,
    /// Let outputs replace any file but an input. Otherwise they replace only those of a task with the same command and
    /// inputs.
    #[arg(long)]
    overwrite: bool,
    /// Where the jobs write: `{output}` in the command stands for a file in this folder, or for its name if that has
    /// braces.
    #[arg(skip)]
    pub output: Option<String>,
}

impl FileArgs {
    /// Gives a task its files.
    pub async fn add_to(self, client: &Client, task: FileTask) -> Result<FileTask> {
        let task = match self.input.is_empty() {
            true => match (self.events, self.events_per_job) {
                (Some(total), Some(per_job)) => task.events(total, per_job),
                _ => task.split(self.rule(client).await?),
            },
            false
                if let [word] = &self.input[..]
                    && let Some(Ok(parent)) = word.strip_prefix("task:").map(input::task) =>
            {
                task.split(self.rule(client).await?).follow(parent.one(client).await?)
            }
            false => task.split(self.rule(client).await?).inputs(self.input),
        };
        let task = self.watch.into_iter().fold(task, |task, every| task.watch(Duration::from_secs(every.into())));
        let task = self.seed.into_iter().fold(task, FileTask::seed);
        let task = self.stdout.into_iter().fold(task, FileTask::stdout);
        let task = self.stderr.into_iter().fold(task, FileTask::stderr);
        let task = self.send.into_iter().fold(task, FileTask::send);
        let task = self.extra_output.into_iter().fold(task, |task, (label, to)| task.extra_output(label, to));
        Ok(self.output.into_iter().fold(task, FileTask::output).overwrite(self.overwrite))
    }

    /// Warns of numbers that the command seems to ignore. Its script may still read their variables.
    pub fn warn_unused(&self, argv: &[String]) {
        let parts = self
            .events_per_job
            .filter(|per_job| self.events.is_none() && self.events_per_file.is_none_or(|all| all > *per_job));
        let whole = self.events.and(self.events_per_job);
        for (given, word, variable) in [
            (self.seed, "{seed}", "MOSO_SEED"),
            (parts.or(whole), "{events}", "MOSO_EVENTS"),
            (parts, "{skip}", "MOSO_SKIP_EVENTS"),
        ] {
            if given.is_some() && !argv.iter().any(|argument| argument.contains(word) || argument.contains(variable)) {
                say(format!("the command has no {word}, so it must read ${variable}"));
            }
        }
    }

    async fn rule(&self, client: &Client) -> Result<SplitRule> {
        let mut rule = match (self.size_per_job, self.time_per_job.zip(self.like.as_ref())) {
            (Some(mib), _) => SplitRule::bytes(u64::from(mib) << 20),
            (None, Some((time, like))) => {
                let like = like.to_read(client).await?;
                let bytes = TaskFiles::open(client, like).await?.bytes_per(time).await?;
                say(format!("jobs of task {like} read {} in this time", text::bytes(bytes)));
                SplitRule::bytes(bytes)
            }
            (None, None) => self.events_per_job.map_or_else(SplitRule::default, |per_job| {
                SplitRule::events(per_job, self.events_per_file.unwrap_or(0))
            }),
        };
        rule.files = self.files_per_job.unwrap_or(rule.files);
        Ok(rule)
    }
}

/// Says how many files a task has, and for which its jobs must wait.
pub fn report(task: &Submitted) {
    if task.files > 0 {
        say(format!("{} files ({}) in {} jobs", task.files, text::bytes(task.bytes), task.reply.jobs));
    }
    for (dataset, site) in &task.transfers {
        say(format!("{dataset} is not complete at {site}: the jobs wait until Rucio has copied it"));
    }
}

/// Prints what the worker of a task's first job has noted. The other jobs run the same command.
pub async fn show_notes(client: &Client, task: &TaskView) {
    if let Ok(job) = client.job(task.first_job_id).await {
        Outputs::decode(&job.details).notes.iter().for_each(|note| say(format!("job {}: {note}", job.job_id)));
    }
}
