//! The command line: a module for each noun, in `user` or `admin`; `input` parses what users type, `output` prints
//! results.

mod admin;
mod array_index;
mod connect;
mod examples;
pub mod exit;
mod groups;
mod input;
mod kinds;
mod last;
mod manual;
mod output;
mod progress;
mod submit_help;
mod survey;
mod user;

use admin::{audit, ca, members, policy, queue, rules, settings, shares, users};
use anyhow::{Context, Result};
use clap::builder::Resettable;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use moso_client::Discovery;
use output::{Output, Wanted};
use std::ffi::OsStr;
use user::{act, data, history, jobs, login, logs, notify, schedule, status, submit, tasks, wait, watch, web, workers};
#[cfg(feature = "server")]
use {
    admin::{backup, doctor, up},
    user::{provision, worker},
};

/// moso: a job queue for computing sites, without a central database.
///
/// Exit codes: 0 success, 1 refused or failed, 2 usage error, 3 no node answers, 4 not found.
#[derive(Debug, Parser)]
#[command(name = "moso", version, max_term_width = 100)]
pub struct Args {
    /// Nodes to connect to: host:port,host:port,…; one is enough, the others are discovered. Default: the cluster of
    /// `moso login` or of `moso up`, whichever came last.
    #[arg(
        long,
        global = true,
        env = "MOSO_CONNECT",
        value_delimiter = ',',
        value_name = "HOST:PORT",
        help_heading = "Connection"
    )]
    connect: Vec<String>,
    #[command(flatten)]
    identity: connect::Identity,
    /// Output format: text or json. With `submit` and `schedule create`, this option also sets the jobs' output
    /// directory, such as file:/data/out.
    #[arg(long, short, global = true, value_name = "FORMAT|LOCATION", default_value = "text", display_order = 900)]
    output: Vec<Wanted>,
    /// Print results as JSON; the same as --output json.
    #[arg(long, global = true, display_order = 900)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a cluster on this machine; Ctrl-C stops it.
    #[cfg(feature = "server")]
    Up(up::Up),
    /// Log in to a cluster and save the connection settings.
    ///
    /// Later commands then need no --connect, --ca or --token-file.
    ///
    /// If you pass --token-file, or --cert and --key, moso copies those files. Otherwise you log in at the cluster's
    /// identity provider, with a browser on any machine. Without --ca or --fingerprint, moso asks whether you trust the
    /// cluster's CA.
    ///
    /// The login is saved as a context in ~/.config/moso. It is named after the cluster, unless you pass --context.
    Login(login::Login),
    /// Delete a saved login and end its session at the identity provider.
    Logout(login::Logout),
    /// List the clusters that you are logged in to, and switch between them.
    #[command(alias = "contexts")]
    Context {
        #[command(subcommand)]
        command: Option<login::Context>,
    },
    /// Run a node, or maintain its data directory; the same as `moso-node`.
    #[cfg(feature = "server")]
    Node,
    /// Create, show and change queues.
    #[command(subcommand)]
    Queue(queue::Queue),
    /// List queues with the number of jobs in them.
    Queues,
    /// Configure fair-share scheduling.
    #[command(subcommand)]
    Share(shares::Share),
    /// List shares and their usage.
    Shares,
    /// Show, limit or ban users.
    User(users::User),
    /// Limit how many jobs may use something at once, such as a licence.
    #[command(subcommand)]
    Limit(policy::Limit),
    /// Limit how long jobs may stay in a state.
    #[command(subcommand)]
    Timeouts(policy::Timeouts),
    /// Show and change the rules for retrying failed attempts.
    Rules {
        #[command(subcommand)]
        command: Option<rules::Rules>,
    },
    /// Show and change settings of the running cluster.
    #[command(subcommand)]
    Settings(settings::Settings),
    /// Submit a task: a command, run once or many times.
    Submit(Box<submit::Submit>),
    /// Submit a task periodically; list, pause and remove schedules.
    #[command(alias = "schedules")]
    Schedule {
        #[command(subcommand)]
        command: Option<schedule::Schedule>,
    },
    /// Run jobs of a queue as processes on this machine.
    ///
    /// The worker takes jobs that fit its free cores, memory, disk space and GPUs. Inside a Slurm or HTCondor job, it
    /// uses only the allocated resources, and exits when it is idle.
    ///
    /// Each job gets the environment variables MOSO_JOB_ID, MOSO_TASK_ID, MOSO_ARRAY_INDEX, MOSO_ATTEMPT (starting at 1),
    /// MOSO_QUEUE, MOSO_CORES, MOSO_SCRATCH (its scratch directory) and, if it requested memory, MOSO_MEMORY_MIB.
    #[cfg(feature = "server")]
    Worker(Box<worker::WorkerArgs>),
    /// List connected and unresponsive workers, or drain or stop a worker.
    Workers(workers::Workers),
    /// Start workers in Slurm or HTCondor while jobs are waiting, until Ctrl-C.
    ///
    /// Workers exit when they are idle. Pending batch jobs are cancelled when they are no longer needed.
    #[cfg(feature = "server")]
    Provision(Box<provision::Provision>),
    /// Show the cluster's health, the running tasks and their estimated completion times.
    Status(status::Status),
    /// Show `moso status` and refresh it continuously.
    Top(status::Top),
    /// Wait until a task has ended; exit with status 1 unless it succeeded.
    Wait(wait::Wait),
    /// Show or change a task, or add jobs to it.
    Task(tasks::Task),
    /// List tasks.
    Tasks(tasks::Tasks),
    /// Show a job, its history and the end of its output.
    Job(jobs::Job),
    /// Print or follow the output of a job, or of all jobs of a task.
    Logs(logs::Logs),
    /// List jobs.
    Jobs(jobs::Jobs),
    /// Explain why a job is not running.
    Explain(jobs::Explain),
    /// Send an email or call a webhook when a task ends or is paused.
    Notify(notify::Notify),
    /// Print a line of JSON for each job or task that ends.
    Watch(watch::Watch),
    #[command(flatten)]
    Act(act::Act),
    /// Show nodes, shards and queues; set up a cluster; add, drain and remove nodes.
    Cluster {
        #[command(subcommand)]
        command: Option<members::Cluster>,
    },
    /// Diagnose problems with this machine or the cluster, and suggest fixes.
    #[cfg(feature = "server")]
    Doctor(doctor::Doctor),
    #[command(visible_alias = "usage")]
    History(history::History),
    /// Show and fetch the files of tasks.
    #[command(subcommand)]
    Data(data::Data),
    /// Start the web UI.
    Web(web::Web),
    /// Create, verify and inspect backups; `moso-node restore` restores them.
    #[command(subcommand)]
    #[cfg(feature = "server")]
    Backup(backup::Backup),
    /// Show the audit log.
    Audit(audit::Audit),
    /// Create a cluster's certificates.
    #[command(subcommand)]
    Ca(ca::Ca),
    /// Create authentication tokens for users and workers.
    #[command(subcommand)]
    Token(ca::Token),
    /// Print a shell completion script.
    Completion {
        /// Shell to generate it for.
        shell: clap_complete::Shell,
    },
    /// Write the man pages of all commands to a folder, for packages.
    #[command(hide = true)]
    Manual { folder: std::path::PathBuf },
    /// Kill a worker's jobs when it has ended. Workers start this themselves.
    #[command(name = worker::GUARD, hide = true)]
    #[cfg(feature = "server")]
    GuardJobs,
    #[cfg(not(feature = "server"))]
    #[command(hide = true, disable_help_flag = true, aliases = ["up", "worker", "provision", "doctor", "backup"])]
    Node {
        #[arg(allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

impl Args {
    /// Reads the command line and the environment, or prints the mistake and exits.
    pub fn read() -> Self {
        let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
        let matches =
            definition(is_empty).try_get_matches().unwrap_or_else(|error| submit_help::with_tip(error).exit());
        let mut args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        let is_elsewhere = match &args.command {
            Command::Login(login) => login.is_elsewhere(&args.connect),
            _ => None,
        };
        args.identity.prefer_options(&mut args.connect, &matches, is_elsewhere);
        args
    }
}

/// An empty environment variable counts as unset, but clap would refuse it.
fn definition(is_empty: impl Fn(&OsStr) -> bool) -> clap::Command {
    let unless_empty =
        |arg: clap::Arg| if arg.get_env().is_some_and(&is_empty) { arg.env(Resettable::Reset) } else { arg };
    let moso = submit_help::add_to(groups::add_to(examples::add_to(Args::command())));
    moso.mut_args(unless_empty).mut_subcommand("submit", |submit| submit.mut_args(unless_empty))
}

impl Args {
    /// Whether the command runs until it is stopped.
    pub fn keeps_running(&self) -> bool {
        match self.command {
            #[cfg(feature = "server")]
            Command::Up(_) | Command::Worker(_) | Command::Provision(_) => true,
            Command::Web(_) => true,
            _ => false,
        }
    }
}

#[cfg_attr(not(feature = "server"), expect(unused_mut, reason = "only a worker is prepared"))]
pub fn run(mut args: Args) -> Result<()> {
    #[cfg(feature = "server")]
    if let Command::GuardJobs = args.command {
        return Ok(moso_runner::guard_jobs()?);
    }
    #[cfg(feature = "server")]
    if let Command::Worker(worker) = &mut args.command {
        worker.prepare();
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.context("cannot start the async runtime")?;
    let result = runtime.block_on(run_async(args));
    if matches!(result.as_ref().err().and_then(crate::error::cluster_error), Some(moso_client::Error::Stuck { .. })) {
        // Dropping the runtime would wait for the thread that is stuck, and the process is about to exit.
        std::mem::forget(runtime);
    }
    result
}

async fn run_async(mut args: Args) -> Result<()> {
    let (format, location) = Wanted::split(args.output);
    let out = Output::new(if args.json { output::Format::Json } else { format });
    if let Some(location) = location {
        match &mut args.command {
            Command::Submit(submit) => submit.files.output = Some(location),
            Command::Schedule { command: Some(schedule::Schedule::Create(create)) } => {
                create.task.files.output = Some(location);
            }
            _ => return Err(exit::Usage(format!("--output {location}: expected text or json")).into()),
        }
    }
    let cluster = args.identity.discovery(&args.connect);
    match args.command {
        #[cfg(feature = "server")]
        Command::Up(up) => {
            let _starting = connect::take_over_from_context()?;
            up.run(&out).await
        }
        Command::Login(login) => login.run(&cluster, &out).await,
        Command::Logout(logout) => logout.run(&cluster, &out).await,
        Command::Context { command } => command.unwrap_or(login::Context::List).run(&cluster, &out),
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Args::command(), "moso", &mut script);
            out.raw(&script)
        }
        Command::Manual { folder } => manual::write(examples::add_to(Args::command()), &folder),
        #[cfg(feature = "server")]
        Command::Doctor(doctor) => doctor.run(&cluster, &out).await,
        #[cfg(feature = "server")]
        Command::Cluster { command: Some(members::Cluster::Setup(setup)) } => setup.run(&cluster, &out).await,
        #[cfg(feature = "server")]
        Command::Backup(backup) if !backup.needs_cluster() => backup.run(&out),
        Command::History(history) => history.run(&cluster, &out).await,
        // `main` runs the node if nothing precedes this command.
        #[cfg(feature = "server")]
        Command::Node => Err(exit::Usage("`node` must be the first argument: see `moso node --help`".into()).into()),
        #[cfg(not(feature = "server"))]
        Command::Node { .. } => {
            anyhow::bail!("this is a client-only build of moso: install a complete one for this command")
        }
        Command::Ca(ca) => ca.run(&out),
        Command::Token(token) => token.run(&out),
        command => command.run_on_cluster(&cluster, &out).await,
    }
}

impl Command {
    async fn run_on_cluster(self, cluster: &Discovery, out: &Output) -> Result<()> {
        connect::note_local_cluster(cluster);
        let client = match self {
            #[cfg(feature = "server")]
            Command::Worker(worker) => return worker.run(cluster, out).await,
            #[cfg(feature = "server")]
            Command::Provision(_) => connect::client_when_up(cluster, None).await?,
            _ => connect::client(cluster).await?,
        };
        match self {
            Command::Queue(queue) => queue.run(&client, out).await,
            Command::Queues => queue::Queue::List.run(&client, out).await,
            Command::Workers(workers) => workers.run(&client, out).await,
            Command::Status(status) => status.run(&client, out).await,
            Command::Top(top) => top.run(&client, out).await,
            Command::Wait(wait) => wait.run(&client, out).await,
            Command::Share(share) => share.run(&client, out).await,
            Command::Shares => shares::Share::List.run(&client, out).await,
            Command::User(user) => user.run(&client, out).await,
            Command::Limit(limit) => limit.run(&client, out).await,
            Command::Timeouts(timeouts) => timeouts.run(&client, out).await,
            Command::Rules { command } => command.unwrap_or(rules::Rules::Show).run(&client, out).await,
            Command::Settings(settings) => settings.run(&client, out).await,
            Command::Submit(submit) => submit.run(&client, out).await,
            Command::Schedule { command } => {
                command.unwrap_or(schedule::Schedule::List { owner: None }).run(&client, out).await
            }
            #[cfg(feature = "server")]
            Command::Provision(provision) => provision.run(&client, cluster, out).await,
            Command::Task(task) => task.run(&client, out).await,
            Command::Tasks(tasks) => tasks.run(&client, out).await,
            Command::Job(job) => job.run(&client, out).await,
            Command::Logs(logs) => logs.run(&client, out).await,
            Command::Jobs(jobs) => jobs.run(&client, out).await,
            Command::Explain(explain) => explain.run(&client, out).await,
            Command::Notify(notify) => notify.run(&client, out).await,
            Command::Watch(watch) => watch.run(&client, out).await,
            Command::Act(act) => act.run(&client, out).await,
            Command::Cluster { command } => command.unwrap_or(members::Cluster::Show).run(&client, out).await,
            Command::Data(data) => data.run(&client, out).await,
            Command::Web(web) => web.run(client, out).await,
            #[cfg(feature = "server")]
            Command::Backup(backup) => backup.run_on_cluster(&client, out).await,
            Command::Audit(audit) => audit.run(&client, out).await,
            _ => {
                unreachable!("`run` and `run_async` handle the commands that need no cluster")
            }
        }
    }
}

#[cfg(test)]
mod tests;
