//! `moso provision`: starts workers in a batch system while there are jobs for them.

use crate::cli::exit::Usage;
use crate::cli::input;
use crate::cli::output::{Output, say};
use crate::format::{terminal, text};
use crate::provision::batch::{BatchSystem, CallError, Request};
use crate::provision::condor::Condor;
use crate::provision::folder::Folder;
use crate::provision::plan::{Planner, Policy, Seen};
use crate::provision::room::Room;
use crate::provision::rounds::{Provisioner, WORKERS_MAX, too_large};
use crate::provision::slurm::Slurm;
use crate::provision::token::{self, WorkerToken};
use anyhow::{Context as _, Result, anyhow};
use clap::{Args, ValueEnum, value_parser};
use moso_client::{Client, Discovery, is_loopback};
use moso_overview::names;
use moso_proto::Requirement;
use moso_proto::counts::{Counts, GPU};
use moso_proto::object::{Queue, kind::QUEUE};
use moso_proto::v1::{LeaseRequest, Resources};
use moso_runner::{BODY_TYPES, END_MARGIN, Python, has_container_runtime};
use std::io::Write as _;
use std::path::PathBuf;
use tokio::signal::unix::{SignalKind, signal};

/// What a worker needs of its time to start and to wait for its first job, s.
const START_S: u32 = 10;
const WAIT_MAX_S: u32 = 30;
/// HTCondor's own defaults for memory and disk would fit hardly any job.
const CONDOR_MIB_PER_CORE: u32 = 2_000;
const NAME_CHARS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum System {
    Slurm,
    #[value(alias = "htcondor")]
    Condor,
}

#[derive(Debug, Args)]
pub struct Provision {
    /// The batch system, whose commands must be on the PATH.
    #[arg(ignore_case = true)]
    system: System,
    /// Queue from which the workers take jobs; may be repeated, in order of preference.
    #[arg(long = "queue", short, required = true)]
    queues: Vec<String>,
    /// Maximum number of batch jobs, waiting or running. Each batch job runs one worker.
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = value_parser!(u32).range(1..=i64::from(WORKERS_MAX)))]
    max_workers: u32,
    /// Maximum number of waiting batch jobs.
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    max_waiting: u32,
    /// Maximum number of batch jobs to submit per hour.
    #[arg(long, default_value_t = 200, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    max_per_hour: u32,
    /// Time limit of each batch job, such as 4h.
    #[arg(long, value_parser = time_limit, value_name = "TIME")]
    time: u32,
    /// Cores per worker.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=100_000))]
    cores: u32,
    /// Memory per worker, such as 64G. Default: Slurm's own default, or 2000M per core in HTCondor.
    #[arg(long, value_parser = input::mebibytes, value_name = "SIZE")]
    memory: Option<u32>,
    /// Scratch space per worker, such as 100G. Default: the free space on the worker's machine, or 2000M per core in
    /// HTCondor.
    #[arg(long, value_parser = input::mebibytes, value_name = "SIZE")]
    disk: Option<u32>,
    /// GPUs per worker.
    #[arg(long, default_value_t = 0, hide_default_value = true, value_name = "N")]
    gpus: u32,
    /// Custom resource that each worker offers, such as fpga=2; may be repeated.
    #[arg(long = "resource", value_parser = input::count, value_name = "NAME=N")]
    resources: Vec<(String, u32)>,
    /// Tag that the workers offer; may be repeated.
    #[arg(long = "tag")]
    tags: Vec<String>,
    /// Start workers only for this user's jobs, and let them take no others. Default: yourself, unless you use --isolate
    /// or --no-isolate, or have only the worker role.
    #[arg(long, value_name = "USER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    owner: Option<String>,
    /// Serve all users, and run each job in a sandbox, as with `moso worker --isolate`. This is the default with --bind or
    /// --pass-env, if --owner is another user, and if you have only the worker role.
    #[arg(long)]
    isolate: bool,
    /// Directory that isolated jobs may use, as with `moso worker --bind`; may be repeated.
    #[arg(long = "bind", value_name = "DIR[:ro]")]
    binds: Vec<String>,
    /// Variable of the worker that isolated jobs inherit; may be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pass_env: Vec<String>,
    /// Serve all users without a sandbox. Their jobs can then read each other's files, and all of yours.
    #[arg(long, conflicts_with_all = ["isolate", "binds", "pass_env"])]
    no_isolate: bool,
    /// Assume that the workers have Apptainer (for example, loaded by --setup), even if this machine does not.
    #[arg(long)]
    containers: bool,
    /// Python interpreter for the workers, as with `moso worker --python`. It must also exist on this machine.
    #[arg(long = "python", value_name = "PROGRAM")]
    pythons: Vec<String>,
    /// Stop a worker after it has been idle for this long.
    #[arg(long, default_value = "30s", value_parser = input::seconds, value_name = "TIME")]
    idle_timeout: u32,
    /// Shell command to run before the worker starts, such as 'module load cuda'; may be repeated.
    #[arg(long, value_name = "LINE")]
    setup: Vec<String>,
    /// Omit an option that is normally passed to the batch system, such as mem; may be repeated.
    #[arg(long, value_name = "OPTION")]
    omit: Vec<String>,
    /// Name of the batch jobs, used to find them after a restart. Default: derived from the queues and worker settings.
    #[arg(long, value_parser = job_name)]
    name: Option<String>,
    /// Parent directory for the workers' credentials and logs; must be accessible from the Slurm nodes. Default:
    /// ~/.local/state/moso.
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
    /// Path of `moso` on the workers' machines. Default: this program, which HTCondor copies there.
    #[arg(long, value_name = "PATH")]
    program: Option<String>,
    /// File containing the workers' token. Default: the cluster issues a token that outlasts
    /// the batch jobs and only allows running jobs from these queues.
    #[arg(long, value_name = "FILE")]
    worker_token_file: Option<PathBuf>,
    /// Address through which the workers reach the cluster, such as a tunnel on the login node. Passed to them as
    /// --via.
    #[arg(long, value_name = "HOST:PORT")]
    worker_via: Option<String>,
    /// How often to poll the batch system when there is nothing to submit.
    #[arg(long, default_value = "30s", value_parser = input::seconds, value_name = "TIME")]
    interval: u32,
    /// Show the script, and how many batch jobs would be submitted now. Nothing is changed.
    #[arg(long)]
    dry_run: bool,
    /// Options for sbatch, or lines for HTCondor's submit file.
    #[arg(last = true, value_name = "FOR THE BATCH SYSTEM")]
    extra: Vec<String>,
}

fn time_limit(text: &str) -> Result<u32, String> {
    input::seconds(text).and_then(|seconds| if seconds < 60 { Err("must be at least 1m".into()) } else { Ok(seconds) })
}

fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.".contains(c)
}

fn job_name(text: &str) -> Result<String, String> {
    let is_good = text.starts_with(char::is_alphanumeric) && text.len() <= NAME_CHARS_MAX && text.chars().all(is_plain);
    is_good.then(|| text.to_owned()).ok_or_else(|| {
        format!("must be up to {NAME_CHARS_MAX} letters, digits, - _ or ., and begin with a letter or digit")
    })
}

impl Provision {
    pub async fn run(mut self, client: &Client, cluster: &Discovery, out: &Output) -> Result<()> {
        for queue in &mut self.queues {
            *queue = names::queue(client, queue).await;
        }
        self.gpus =
            self.resources.extract_if(.., |(name, _)| name == GPU).fold(self.gpus, |most, (_, count)| most.max(count));
        let view = client.cluster().await?;
        let name = self.name.clone().unwrap_or_else(|| self.default_name(&view.cluster));
        self.choose_users(client).await?;
        let pythons = Python::find(&self.pythons).await.map_err(Usage)?;
        let (request, folder, token) = self.request(name.clone(), &pythons, cluster, client).await?;
        let policy = |system| Policy {
            system,
            name,
            worker: self.room(),
            max_workers: self.max_workers as usize,
            max_waiting: self.max_waiting as usize,
            max_per_hour: self.max_per_hour as usize,
        };
        let system: Box<dyn BatchSystem> = match self.system {
            System::Slurm => Box::new(Slurm::new(request).map_err(Usage)?),
            System::Condor => Box::new(Condor::new(request).map_err(Usage)?),
        };
        let mut provisioner = Provisioner {
            client,
            system: &*system,
            folder,
            token,
            planner: Planner::new(policy(system.name())),
            worker: self.offer(client, &pythons).await?,
            interval_s: self.interval.into(),
            say: &log,
            said: Default::default(),
        };
        if self.dry_run { dry_run(&mut provisioner, out).await } else { until_stopped(&mut provisioner).await }
    }

    /// The options of `moso worker` that decide about sandboxes.
    fn isolation(&self) -> Vec<String> {
        let flags = [(self.isolate, "--isolate"), (self.no_isolate, "--no-isolate")];
        let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned());
        let binds = self.binds.iter().map(|path| format!("--bind={path}"));
        flags.chain(binds).chain(self.pass_env.iter().map(|name| format!("--pass-env={name}"))).collect()
    }

    /// Jobs run under the caller's account, so unless an option says otherwise, only theirs run without a sandbox.
    async fn choose_users(&mut self, client: &Client) -> Result<()> {
        if !self.isolation().is_empty() || self.worker_token_file.is_some() || client.options().tls.is_none() {
            return Ok(());
        }
        let caller = client.served_owner(self.queues.clone(), "").await?;
        let own = Some(caller.owner).filter(|owner| !owner.is_empty());
        self.owner = self.owner.take().or_else(|| own.clone());
        // A token that is bound to another user does not keep their jobs from reading the caller's saved login.
        self.isolate = caller.needs_sandbox || self.owner != own;
        Ok(())
    }

    /// Provisioners for other kinds of worker get other names, and so do not count each other's batch jobs.
    fn default_name(&self, cluster: &str) -> String {
        let kind = serde_json::json!([
            cluster,
            self.queues,
            self.time,
            self.cores,
            self.memory,
            self.disk,
            self.gpus,
            self.resources,
            self.tags,
            self.extra
        ]);
        let queue: String = self.queues[0].chars().filter(|c| is_plain(*c)).take(NAME_CHARS_MAX / 2).collect();
        let kind = format!("{kind}{}{}", self.owner.as_deref().unwrap_or_default(), self.isolation().concat());
        format!("moso-{queue}-{:08x}", crc32c::crc32c(kind.as_bytes()))
    }

    fn resources(&self) -> Resources {
        let default = if self.system == System::Condor { self.cores * CONDOR_MIB_PER_CORE } else { 0 };
        Resources {
            cores: self.cores,
            memory_mib: self.memory.unwrap_or(default),
            disk_mib: self.disk.unwrap_or(default),
        }
    }

    fn room(&self) -> Room {
        let counts: Counts =
            self.resources.iter().cloned().chain((self.gpus > 0).then(|| (GPU.into(), self.gpus))).collect();
        let time_s = self.time - END_MARGIN.as_secs() as u32 - START_S - WAIT_MAX_S.min(self.time / 20);
        Room { resources: self.resources(), counts, time_s }
    }

    /// What the workers will ask for. They are taken to see the folders that their queues name.
    async fn offer(&self, client: &Client, pythons: &[Python]) -> Result<LeaseRequest> {
        let mut tags = self.tags.clone();
        for name in &self.queues {
            let queue = client.find_object::<Queue>(QUEUE, name).await?.map(|(queue, _)| queue);
            tags.extend(queue.iter().flat_map(|queue| queue.config().folders()).map(|(tag, _)| tag.to_owned()));
        }
        tags.extend((self.containers || has_container_runtime()).then(|| Requirement::Containers.tag()));
        tags.extend(pythons.iter().map(Python::tag));
        Ok(LeaseRequest {
            queues: self.queues.clone(),
            tags,
            owner: self.owner.clone().unwrap_or_default(),
            body_types: BODY_TYPES.iter().copied().map(str::to_owned).collect(),
            ..LeaseRequest::default()
        })
    }

    async fn request(
        &self,
        name: String,
        pythons: &[Python],
        cluster: &Discovery,
        client: &Client,
    ) -> Result<(Request, Folder, Option<WorkerToken>)> {
        let mut direct = cluster.clone();
        direct.via = None;
        let settings = direct.settings()?;
        if self.worker_via.is_none() && settings.addresses.iter().all(|address| is_loopback(address)) {
            say(format!(
                "only workers on this machine can reach {}: use --worker-via to specify an address for remote workers",
                settings.addresses.join(",")
            ));
        }
        let mut arguments = vec![format!("--connect={}", settings.addresses.join(","))];
        arguments.extend(self.worker_via.iter().map(|via| format!("--via={via}")));
        arguments.extend(self.queues.iter().map(|queue| format!("--queue={queue}")));
        arguments.extend(self.pythons.iter().map(|program| format!("--python={program}")));
        arguments.extend(self.owner.iter().map(|owner| format!("--owner={owner}")));
        arguments.extend(self.isolation());
        arguments.extend(self.tags.iter().map(|tag| format!("--tag={tag}")));
        arguments.extend(self.resources.iter().map(|(name, count)| format!("--resource={name}={count}")));
        arguments.extend(Some(self.resources().disk_mib).filter(|mib| *mib > 0).map(|mib| format!("--disk={mib}M")));
        arguments.extend([format!("--time-limit={}s", self.time), format!("--idle-timeout={}s", self.idle_timeout)]);
        let has_credentials =
            settings.tls.as_ref().is_some_and(|tls| settings.token.is_some() || tls.identity.is_some());
        let needs_token = has_credentials && self.worker_token_file.is_none();
        let issued = if needs_token { Some(self.worker_token(client).await?) } else { None };
        let files = [
            ("--ca", "ca.pem", settings.tls.map(|tls| tls.ca)),
            ("--token-file", token::FILE, self.worker_token_file.clone()),
        ];
        let (mut options, files): (Vec<_>, _) =
            files.into_iter().filter_map(|(option, name, from)| Some(((option, name), (name, from?)))).unzip();
        options.extend(issued.as_ref().map(|_| ("--token-file", token::FILE)));
        let folder = Folder { path: self.folder_for(&name)?, files };
        let request = Request {
            name,
            resources: self.resources(),
            gpus: self.gpus,
            time_s: self.time,
            folder: folder.path.clone(),
            own_program: std::env::current_exe()
                .context("cannot determine the path of the moso executable: specify --program")?,
            program: self.program.clone(),
            arguments,
            files: options,
            pythons: pythons.iter().map(|python| python.program.clone()).collect(),
            setup: self.setup.clone(),
            extra: self.extra.clone(),
            omit: self.omit.iter().map(|name| name.trim_start_matches('-').to_owned()).collect(),
        };
        Ok((request, folder, issued))
    }

    /// Fails if the cluster refuses to issue one: the caller's own credentials never go to a worker.
    async fn worker_token(&self, client: &Client) -> Result<WorkerToken> {
        let token = WorkerToken::new(self.time, self.owner.clone());
        if !self.dry_run {
            let issued = token.request(client, &self.queues).await;
            issued.context("the cluster issued no token for the workers, and there is no --worker-token-file")?;
        }
        Ok(token)
    }

    fn folder_for(&self, name: &str) -> Result<PathBuf> {
        let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let state = state.or_else(|| Some(std::env::home_dir()?.join(".local/state"))).map(|state| state.join("moso"));
        // Each has a subfolder, so that no file of the user's or of another provisioner is replaced.
        let parent = self
            .folder
            .clone()
            .or(state)
            .ok_or_else(|| Usage("cannot determine your home directory: specify --folder".into()))?;
        let folder = std::path::absolute(parent.join(name))?;
        match folder.to_str().is_some_and(|text| !text.contains(|c: char| c.is_control() || "\"\\".contains(c))) {
            true => Ok(folder),
            false => Err(Usage(format!(
                "the directory path {folder:?} contains characters that cannot be passed to a batch system: choose \
                 another with --folder"
            ))
            .into()),
        }
    }
}

fn log(line: &str) {
    // The provisioner must go on when its terminal is closed.
    let _ = writeln!(std::io::stderr(), "{} {}", text::time(text::now_ms()), terminal::line(line));
}

async fn until_stopped(provisioner: &mut Provisioner<'_>) -> Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let system = provisioner.system;
    // A controller that is away comes back, but a missing command does not.
    if let Err(CallError::Start(words)) = provisioner.list().await {
        return Err(anyhow!(
            "{words}. Run this where {}'s commands are on the PATH, such as on a login node",
            system.name()
        ));
    }
    provisioner.refresh_credentials().await?;
    let name = &provisioner.planner.policy.name;
    log(&format!("batch jobs are named {name}, and their logs go to {}", provisioner.folder.path.display()));
    if !provisioner.worker.owner.is_empty() {
        log(&format!("the workers run only the jobs of {}", provisioner.worker.owner));
    }
    tokio::select! {
        error = provisioner.run() => return Err(error.into()),
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    if provisioner.planner.alive() > 0 {
        log(&format!(
            "the batch jobs keep running until they are idle; rerun this command to resume managing them, or cancel \
             them with `{}`",
            system.cancel_all()
        ));
    }
    Ok(())
}

async fn dry_run(provisioner: &mut Provisioner<'_>, out: &Output) -> Result<()> {
    let (demand, listed) = (provisioner.demand(String::new(), String::new()).await?, provisioner.list().await);
    let request = moso_proto::v1::WorkersRequest { queue: provisioner.worker.queues[0].clone(), limit: WORKERS_MAX };
    let workers = provisioner.client.workers(request).await?.workers;
    let listed = listed.map_err(String::from).or_else(|words| {
        say(format!("{} is not responding; assuming that it has no workers: {words}", provisioner.system.name()));
        Ok(Vec::new())
    });
    let plan = provisioner.planner.decide(Seen { now_s: 0, demand: &demand, workers: &workers, listed });
    plan.unfit.iter().take(1).for_each(|jobs| say(too_large(&jobs.each, &provisioner.planner.new_worker())));
    let (call, file) = (provisioner.system.submit(), provisioner.system.script_file());
    let value = serde_json::json!({ "command": call.argv, "input": call.input, "script": file.as_ref().map(|(_, script)| script), "submit": plan.submit });
    out.show(&value, |_| {
        let script = file.iter().map(|(name, script)| format!("# {name}:\n{script}\n")).collect::<String>();
        format!(
            "{script}{} <<'END'\n{}END\n# {} would be submitted now",
            call.line(),
            call.input,
            text::counted(plan.submit as u64, "batch job")
        )
    })
}
