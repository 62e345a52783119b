//! `moso submit`.

use super::files::{self, FileArgs};
use super::many::ManyArgs;
use super::plan::PlanArgs;
use super::steps::StepArgs;
use super::wait;
use crate::cli::exit::Usage;
use crate::cli::output::{Output, say};
use crate::cli::{input, last};
use anyhow::{Context, Result};
use clap::Args;
use moso_actions::TaskOptions;
use moso_client::Client;
use moso_overview::{names, waits};
use std::path::PathBuf;
use std::time::Duration;

/// A warning is not worth a longer wait.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub struct Submit {
    /// Queue to submit to. With several queues, each job runs in the first one to have free capacity. `CERN*,BNL`
    /// selects all matching queues, `!RAL*` all except the matching ones, and `*` all queues.
    #[arg(long, short, env = "MOSO_QUEUE")]
    queue: String,
    #[command(flatten)]
    many: ManyArgs,
    /// Run at most N of the task's jobs at once; 0 means no limit. `moso task change` can change the limit later.
    #[arg(long, value_name = "N")]
    max_running: Option<u32>,
    /// Priority, from -10000 to 10000; higher runs first, whoever owns the jobs. To order only your own tasks, use
    /// `moso task change --rank`.
    #[arg(long, short, default_value_t = 1000, allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(-10_000..=10_000))]
    priority: i32,
    /// Name of the task. Default: the name of the program or script.
    #[arg(long, default_value = "", hide_default_value = true)]
    name: String,
    /// Key that prevents duplicate submissions. If the cluster still has a task that you submitted with this key, that
    /// task is shown and nothing is submitted. The same key with another command is refused.
    // `--key` names the key of a certificate in every command.
    #[arg(long, value_name = "KEY")]
    task_key: Option<String>,
    /// Owner of the task. Default: the user in your token or certificate, or else $USER.
    #[arg(long)]
    owner: Option<String>,
    /// Group for which the task is submitted.
    #[arg(long, default_value = "", hide_default_value = true)]
    group: String,
    /// Share that the jobs count towards.
    #[arg(long, default_value = "", hide_default_value = true)]
    share: String,
    /// Campaign that the task is part of. The cluster's rules may use it to choose the share.
    #[arg(long, default_value = "", hide_default_value = true)]
    campaign: String,
    /// Kind of work, such as simul. The cluster's rules may use it to choose the share.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TYPE")]
    processing_type: String,
    /// Label (PanDA's prodSourceLabel): managed, user, test, …
    #[arg(long, default_value = "", hide_default_value = true)]
    label: String,
    /// Cores per job.
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    cores: u32,
    /// Memory per job, such as 2G or 500M. A job that uses more fails.
    #[arg(long, alias = "mem", default_value = "0", hide_default_value = true, value_parser = input::mebibytes, value_name = "SIZE")]
    memory: u32,
    /// Scratch space per job, such as 20G. Default: the size of the input files copied for the job.
    #[arg(long, default_value = "0", hide_default_value = true, value_parser = input::mebibytes, value_name = "SIZE")]
    disk: u32,
    /// GPUs per job. Each job sees only the GPUs assigned to it.
    #[arg(long, default_value_t = 0, hide_default_value = true, value_name = "N")]
    gpus: u32,
    /// Custom resource that each job requires, such as fpga=1; may be repeated.
    #[arg(long = "resource", value_parser = input::count, value_name = "NAME=N")]
    resources: Vec<(String, u32)>,
    /// Run the command in this Apptainer image: docker://NAME, or a file that is accessible to the workers or uploaded
    /// with --send.
    #[arg(long, conflicts_with = "body_file")]
    image: Option<String>,
    /// Maximum run time of each job, such as 2h or 02:00:00.
    #[arg(long, alias = "time", value_parser = input::seconds, value_name = "TIME")]
    wall_time: Option<u32>,
    /// PanDA's resource type, such as SCORE or MCORE.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TYPE")]
    resource_type: String,
    /// Tag that the worker must offer; may be repeated.
    #[arg(long = "tag")]
    tags: Vec<String>,
    /// Named limit that each running job counts towards, such as `licence:geant4` (see `moso limit`); may be repeated.
    #[arg(long, value_name = "LIMIT")]
    uses: Vec<String>,
    /// Earliest start: a delay (10m) or a UTC time (2030-01-31T12:00:00Z).
    #[arg(long, value_parser = input::moment, value_name = "TIME")]
    not_before: Option<u64>,
    /// Close jobs that are not running by this deadline: a duration (2h) or a UTC time.
    #[arg(long, value_parser = input::moment, value_name = "TIME")]
    expires: Option<u64>,
    /// Maximum number of attempts of each job, including the first. Default: 3, so a command that fails runs three
    /// times.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
    max_attempts: Option<u32>,
    /// Delay before the first retry. It doubles with each retry, up to one hour. A delay longer than one hour stays
    /// constant. Default: 1s. With 0s, retries never wait.
    #[arg(long, value_parser = input::duration, value_name = "TIME")]
    retry_wait: Option<Duration>,
    /// Keep jobs running while their worker is cut off from the cluster, although another attempt may start elsewhere.
    /// By default they are suspended.
    #[arg(long)]
    allow_overlap: bool,
    /// Close the remaining jobs once more than N have failed.
    #[arg(long, default_value_t = 0, hide_default_value = true, value_name = "N")]
    max_failed: u32,
    #[command(flatten)]
    plan: PlanArgs,
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    steps: StepArgs,
    /// Run the command as in your shell: in the current directory, which the workers must be able to access, and with
    /// your environment variables, except obvious secrets and those that describe this machine. Set MOSO_HERE=1 to make
    /// this your default.
    #[arg(long, overrides_with = "no_here", conflicts_with = "body_file")]
    here: bool,
    /// Run the command in the worker's directory and environment, whatever MOSO_HERE says, and without warnings.
    #[arg(long)]
    no_here: bool,
    /// Fix the command's script as it is now even in a schedule, or without --here. With --here, a task always runs its
    /// script as it was at the submission.
    #[arg(long, conflicts_with_all = ["body_file", "send"])]
    copy_script: bool,
    /// Give the jobs your soft limits (ulimit) on the stack, open files, core files and locked memory.
    #[arg(long, conflicts_with = "body_file")]
    pass_limits: bool,
    /// Environment variable for the command; may be repeated. NAME alone passes its current value.
    #[arg(long = "env", value_parser = input::variable, value_name = "NAME[=VALUE]")]
    env: Vec<(String, String)>,
    /// Directory to run the command in; must exist on the workers. A relative path is resolved against your current
    /// directory. May contain `{index}`, `{name}`, `{stem}` and parameters.
    #[arg(long, value_name = "DIR", value_parser = moso_overview::parse::directory)]
    cwd: Option<String>,
    /// File containing the job body (payload) to submit instead of a command.
    #[arg(long, value_name = "FILE", requires = "body_type", conflicts_with_all = ["argv", "env", "cwd"])]
    body_file: Option<PathBuf>,
    /// Type of the body, which tells workers how to read it.
    #[arg(long, value_name = "TYPE", requires = "body_file")]
    body_type: Option<String>,
    /// Webhook (https://…) or email address to notify when the task ends or is paused; may be repeated. See `moso
    /// notify`.
    #[arg(long, value_name = "WHERE")]
    notify: Vec<String>,
    /// Wait until the task has ended. Exits with status 1 unless all jobs succeeded or --goal was reached.
    #[arg(long)]
    pub wait: bool,
    /// Command and arguments, run without a shell and without standard input.
    #[arg(last = true, value_name = "COMMAND")]
    argv: Vec<String>,
}

impl Submit {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let (wait, key) = (self.wait, self.task_key.clone());
        if matches!(input::task(&self.name), Ok(last::Named::Ids(_))) {
            say(format!("the name {} looks like a task ID, so commands will not find this task by name", self.name));
        }
        let submitted = self.resolve(client).await?.into_task()?.submit(client).await?;
        match key.filter(|_| submitted.reply.repeated) {
            Some(key) => say(format!(
                "task {} was already submitted with the key {key:?}: nothing new was \
             submitted",
                submitted.id()
            )),
            None => files::report(&submitted),
        }
        let reply = submitted.reply;
        last::remember(client, &reply);
        if !wait {
            out.show(&reply, |reply| reply.task_id.to_string())?;
            warn_if_unfit(client, reply.first_job_id).await;
            return Ok(());
        }
        out.note(reply.task_id.to_string())?;
        wait::until_ended(client, reply.task_id, out).await
    }

    /// All options of the task, with the names of queues and tasks looked up.
    pub async fn resolve(mut self, client: &Client) -> Result<TaskOptions> {
        let (plan, files) = (std::mem::take(&mut self.plan), std::mem::take(&mut self.files));
        files.warn_unused(&self.argv);
        self.queue = names::queue(client, &self.queue).await;
        let mut options = self.options()?;
        plan.add_to(client, &mut options).await?;
        files.add_to(client, &mut options).await?;
        Ok(options)
    }

    /// The options that can be read without asking the cluster.
    fn options(self) -> Result<TaskOptions> {
        let mut options = TaskOptions::default();
        if let Some((file, body_type)) = self.body_file.zip(self.body_type) {
            options.body = Some((body_type, std::fs::read(&file).with_context(|| file.display().to_string())?));
        } else if self.argv.is_empty() {
            return Err(Usage("specify a command after --, or --body-file and --body-type".into()).into());
        }
        options.name = Some(self.name).filter(|name| !name.is_empty());
        options.priority = Some(self.priority);
        options.queue = self.queue;
        options.key = self.task_key;
        options.owner = self.owner.unwrap_or_default();
        options.group = self.group;
        options.share = self.share;
        options.campaign = self.campaign;
        options.processing_type = self.processing_type;
        options.label = self.label;
        options.notify = self.notify;
        options.argv = self.argv;
        options.env = self.env.into_iter().collect();
        options.cwd = self.cwd;
        options.here = (self.here || self.no_here).then_some(self.here);
        options.copy_script = self.copy_script;
        options.pass_limits = self.pass_limits;
        options.image = self.image;
        options.cores = self.cores;
        options.memory_mib = self.memory;
        options.disk_mib = self.disk;
        options.wall_time_s = self.wall_time.unwrap_or(0);
        options.gpus = self.gpus;
        options.resources = self.resources;
        options.resource_type = self.resource_type;
        options.tags = self.tags;
        options.uses = self.uses;
        options.max_running = self.max_running;
        options.not_before_ms = self.not_before.unwrap_or(0);
        options.expires_at_ms = self.expires;
        options.max_attempts = self.max_attempts.unwrap_or(0);
        options.retry_wait = self.retry_wait;
        options.allow_overlap = self.allow_overlap;
        options.max_failed = self.max_failed;
        self.steps.add_to(&mut options);
        self.many.add_to(&mut options)?;
        Ok(options)
    }
}

/// Warns if there are workers, and none of them can run a job.
async fn warn_if_unfit(client: &Client, job: u64) {
    if let Ok(Ok(explanation)) = tokio::time::timeout(EXPLAIN_TIMEOUT, client.explain(job)).await
        && let Some(why) = waits::fits_no_worker(&explanation)
    {
        say(format!("job {job} will wait: {why}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use moso_proto::v1::TaskSpec;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        submit: Submit,
    }

    fn task(line: &str) -> Result<TaskSpec> {
        Ok(Line::parse_from(format!("submit --queue Q {line}").split_whitespace()).submit.options()?.spec()?)
    }

    #[test]
    fn running_jobs_are_limited_in_either_notation() {
        for line in ["--array 1-9%2 -- true", "--count 9 --max-running 2 -- true"] {
            assert_eq!(task(line).unwrap().max_running, 2, "{line}");
        }
    }

    #[test]
    fn the_last_of_here_and_no_here_wins() {
        for (flags, here) in [("", None), ("--no-here --here", Some(true)), ("--here --no-here", Some(false))] {
            let line = Line::parse_from(format!("submit --queue Q {flags} -- true").split_whitespace());
            assert_eq!(line.submit.options().unwrap().here, here, "{flags}");
        }
    }

    #[test]
    fn a_long_wait_between_attempts_is_not_shortened() {
        let wait = |text| {
            let retry = task(&format!("--retry-wait {text} -- true")).unwrap().retry.unwrap();
            (retry.backoff_initial_ms, retry.backoff_ceiling_ms)
        };
        assert_eq!(wait("6h"), (Some(21_600_000), 21_600_000));
        assert_eq!([wait("10m"), wait("0s")], [(Some(600_000), 0), (Some(0), 0)]);
        assert!(task("--retry-wait 50d -- true").is_err());
    }

    #[test]
    fn a_script_on_standard_input_is_refused() {
        for line in ["-- sh", "-- /bin/bash -s", "-- python3 -"] {
            assert!(task(line).unwrap_err().to_string().contains("standard input"), "{line}");
        }
        assert!(task("-- sh -c true").is_ok() && task("-- cat").is_ok());
    }

    #[test]
    fn a_task_is_named_after_its_program() {
        let name = |line| task(line).unwrap().name;
        assert_eq!(name("-- /opt/bin/simulate --key secret"), "simulate");
        assert_eq!(name("-- python3 work/fit.py 7"), "fit.py");
        assert_eq!(name("-- sh -c true"), "sh");
        assert_eq!(name("--name mine -- true"), "mine");
    }
}
