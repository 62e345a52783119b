//! The options of `moso submit` for the files that a task sends along, reads and writes.

use crate::cli::output::say;
use crate::cli::{input, last};
use crate::format::text;
use anyhow::Result;
use clap::Args;
use moso_actions::TaskOptions;
use moso_client::Client;
use moso_client::v1::TaskView;
use moso_data::outputs::Outputs;
use moso_data::{JOB_FILES_MAX, Submitted, TaskFiles};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Default, Args)]
pub struct FileArgs {
    /// Input files to divide among the jobs: a directory such as file:/data/run7 or s3://BUCKET/run7, a dataset such as
    /// rucio:SCOPE:NAME, a pattern, a file, or @FILE for a list; may be repeated. Directories must have the same path
    /// on the workers. `{inputs}` in the command expands to the job's files. To process another task's outputs as they
    /// are produced, use task:17, task:last or task:NAME.
    #[arg(long, value_name = "FILES", conflicts_with_all = ["array", "body_file"])]
    input: Vec<String>,
    /// Check for new input files at this interval, such as 5m, until you run `moso task unwatch`. The check runs as a
    /// job, so this command does not need to keep running. A file is added once it has been unchanged for one interval.
    #[arg(long, value_name = "TIME", requires = "input", value_parser = input::seconds)]
    watch: Option<u32>,
    /// Number of input files per job. Default: 1, or as many as --size-per-job allows.
    #[arg(long, value_name = "N", requires = "input", value_parser = clap::value_parser!(u32).range(1..=JOB_FILES_MAX.into()))]
    files_per_job: Option<u32>,
    /// Maximum total input size per job, such as 10G. A larger file gets its own job.
    #[arg(long, value_name = "SIZE", requires = "input", value_parser = input::mebibytes)]
    size_per_job: Option<u32>,
    /// Target run time per job, such as 2h. Estimated from the input size and the speed of an earlier task (--like).
    #[arg(long, value_name = "TIME", requires_all = ["input", "like"], conflicts_with = "size_per_job", value_parser = input::duration)]
    time_per_job: Option<Duration>,
    /// Earlier task that ran the same command, or `last`. Used to estimate run times for --time-per-job.
    #[arg(long, value_name = "TASK", requires = "time_per_job", value_parser = input::task)]
    like: Option<last::Named>,
    /// Number of events per job. In the command, `{events}` expands to the job's event count, `{skip}` to the number of
    /// events to skip in its file, and `{first}` to the position of its first event in the task, starting at 1.
    #[arg(long, value_name = "N", conflicts_with_all = ["array", "body_file", "files_per_job", "size_per_job", "time_per_job"], value_parser = clap::value_parser!(u64).range(1..))]
    events_per_job: Option<u64>,
    /// Number of events per input file. In a file list, use FILE^EVENTS to set it for individual files.
    #[arg(long, value_name = "N", requires_all = ["input", "events_per_job"], value_parser = clap::value_parser!(u64).range(1..))]
    events_per_file: Option<u64>,
    /// Total number of events, for a task without input files, such as a simulation.
    #[arg(long, value_name = "N", requires = "events_per_job", conflicts_with_all = ["input", "events_per_file"], value_parser = clap::value_parser!(u64).range(1..))]
    events: Option<u64>,
    /// Random seed for the first job, incremented for each later job. `{seed}` in the command expands to the job's
    /// seed.
    #[arg(long, value_name = "N", conflicts_with = "body_file", value_parser = clap::value_parser!(u64).range(..=i64::MAX as u64))]
    seed: Option<u64>,
    /// File or directory to upload and copy into each job's own working directory; `.` sends all files in the current
    /// directory. May be repeated.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["cwd", "body_file"])]
    send: Vec<PathBuf>,
    /// Additional output for each job, such as log=file:/data/logs. `{output.log}` in the command then expands to a
    /// file in that location. May be repeated.
    #[arg(long, value_name = "LABEL=LOCATION", value_parser = input::assignment)]
    extra_output: Vec<(String, String)>,
    /// File to which each job writes its standard output while running, such as 'logs/{index}.out', or a directory
    /// ending in /. The path may also contain {name}, {stem}, {task}, {job}, {attempt} and parameter placeholders. It
    /// must be accessible at the same path on the workers.
    #[arg(long, value_name = "FILE", conflicts_with = "body_file")]
    stdout: Option<String>,
    /// Like --stdout, but for standard error. Both may use the same file.
    #[arg(long, value_name = "FILE", conflicts_with = "body_file")]
    stderr: Option<String>,
    /// Allow outputs to overwrite any existing file except an input. Old outputs that would count an input twice are
    /// deleted once the task has succeeded. By default, outputs overwrite only those of the very same submission.
    #[arg(long)]
    overwrite: bool,
    /// Where the jobs write: `{output}` in the command stands for a file in this folder, or for its name if that has
    /// braces.
    #[arg(skip)]
    pub output: Option<String>,
}

impl FileArgs {
    /// Gives a task its files.
    pub async fn add_to(self, client: &Client, options: &mut TaskOptions) -> Result<()> {
        options.bytes_per_job = self.bytes_per_job(client).await?;
        if let [word] = &self.input[..]
            && let Some(Ok(parent)) = word.strip_prefix("task:").map(input::task)
        {
            options.follows = Some(parent.one(client).await?);
        } else {
            options.input = self.input;
        }
        options.watch_every_s = self.watch;
        options.files_per_job = self.files_per_job;
        options.events_per_job = self.events_per_job;
        options.events_per_file = self.events_per_file;
        options.events = self.events;
        options.seed = self.seed;
        options.send = self.send;
        options.output = self.output;
        options.extra_outputs = self.extra_output;
        options.stdout = self.stdout;
        options.stderr = self.stderr;
        options.overwrite = self.overwrite;
        Ok(())
    }

    /// Warns of numbers that the command seems to ignore. Its script may still read their variables.
    pub fn warn_unused(&self, argv: &[String]) {
        let parts = self
            .events_per_job
            .filter(|per_job| self.events.is_none() && self.events_per_file.is_none_or(|all| all > *per_job));
        let whole = self.events.and(self.events_per_job);
        for (given, word, variable) in
            [(self.seed, "{seed}", "MOSO_SEED"), (parts.or(whole), "{events}", "MOSO_EVENTS")]
        {
            if given.is_some() && !argv.iter().any(|argument| argument.contains(word) || argument.contains(variable)) {
                say(format!("the command has no {word} placeholder; make sure that it reads ${variable} instead"));
            }
        }
    }

    async fn bytes_per_job(&self, client: &Client) -> Result<Option<u64>> {
        let Some((time, like)) = self.time_per_job.zip(self.like.as_ref()) else {
            return Ok(self.size_per_job.map(|mib| u64::from(mib) << 20));
        };
        let like = like.to_read(client).await?;
        let bytes = TaskFiles::open(client, like).await?.bytes_per(time).await?;
        say(format!("using {} of input per job, estimated from --time-per-job and task {like}", text::bytes(bytes)));
        Ok(Some(bytes))
    }
}

/// Says how many files a task has, and for which its jobs must wait.
pub fn report(task: &Submitted) {
    if task.files > 0 {
        say(format!(
            "{} ({}) in {}",
            text::counted(task.files, "file"),
            text::bytes(task.bytes),
            text::counted(task.reply.jobs, "job")
        ));
    }
    for (dataset, site) in &task.transfers {
        say(format!("{dataset} is not complete at {site}: the jobs will wait until Rucio has copied it"));
    }
}

/// Prints what the worker of a task's first job has noted, or else that of its last. The others run the same command.
pub async fn show_notes(client: &Client, task: &TaskView) {
    for position in std::collections::BTreeSet::from([0, task.jobs.saturating_sub(1)]) {
        let Ok(job) = client.job(task.first_job_id + u64::from(position)).await else { return };
        let notes = Outputs::decode(&job.details).notes;
        // A script that was changed before a retry was probably fixed on purpose.
        if !notes.is_empty() && (position == 0 || job.attempts.iter().all(|attempt| attempt.state != "failed")) {
            return notes.iter().for_each(|note| say(format!("job {}: {note}", job.job_id)));
        }
    }
}
