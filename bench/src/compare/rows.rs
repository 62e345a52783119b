//! The rows of each table: which systems they measure, and with which load.

use super::servers::{NATS, REDIS, VALKEY, is_installed};
use super::{commands, service};
use crate::args::{Common, Compare, Lifecycle, Part};
use crate::cluster::{Target, on_target};
use crate::commands::lifecycle;
use crate::driver::Driver;
use crate::driver::plan::{Check, Plan};
use crate::driver::report::Report;
use crate::workloads::mixed;
use anyhow::{Result, ensure};
use moso_local::LocalOptions;
use std::path::PathBuf;

const MOSO: &str = "moso, production setup";

pub struct Row {
    pub name: String,
    pub system: System,
    /// The other rows are also given as multiples of this one.
    pub is_base: bool,
}

#[cfg_attr(not(feature = "peers"), expect(dead_code, reason = "the rows are still named when they are left out"))]
pub enum System {
    /// Three nodes with TLS, of this build or of another program.
    Moso(Part, Option<PathBuf>),
    /// The numbers are those of the replicas, and of the jobs in a batch.
    Redis {
        program: &'static str,
        replicas: usize,
        batch: u32,
    },
    Nats {
        batch: u32,
    },
    BullMq {
        replicas: usize,
    },
    HyperQueue,
}

/// Returns the title and the rows of each table. It says which systems are left out because they are not installed.
pub async fn choose(args: &Compare, parts: &[Part]) -> Result<Vec<(String, Vec<Row>)>> {
    let all: Vec<_> = parts.iter().map(|part| (title(args, *part), rows(args, *part))).collect();
    let names: Vec<_> = all.iter().flat_map(|(_, rows)| rows).map(|row| row.name.as_str()).collect();
    // Commas separate the values of `--only`, so a value cannot contain one.
    let matches = |name: &str, wanted: &String| name.to_lowercase().replace(',', "").contains(&wanted.to_lowercase());
    for wanted in &args.only {
        let known = names.join("; ");
        ensure!(
            names.iter().any(|name| matches(name, wanted)),
            "--only {wanted:?} matches none of these rows: {known}"
        );
    }
    let mut chosen = Vec::new();
    for (title, rows) in all {
        let is_wanted = |row: &Row| {
            let is_other_build = matches!(row.system, System::Moso(_, Some(_)));
            args.only.is_empty() || is_other_build || args.only.iter().any(|wanted| matches(&row.name, wanted))
        };
        let mut available = Vec::new();
        for row in rows.into_iter().filter(is_wanted) {
            match row.system.check().await {
                Ok(()) => available.push(row),
                Err(error) if args.only.is_empty() => eprintln!("{} is left out: {error:#}", row.name),
                Err(error) => return Err(error.context(format!("cannot measure {}", row.name))),
            }
        }
        chosen.push((title, available));
    }
    Ok(chosen)
}

fn title(args: &Compare, part: Part) -> String {
    let backlog = if args.backlog > 0 { format!(", behind {} waiting jobs", args.backlog) } else { String::new() };
    match part {
        Part::Service => "the service workload".to_owned(),
        Part::Single => format!("one job per call{backlog}"),
        Part::Batches => format!("batches of 100{backlog}"),
        Part::Commands => format!("`true` in {} slots", commands::SLOTS),
    }
}

fn batch_of(part: Part) -> u32 {
    if part == Part::Batches { 100 } else { 1 }
}

fn rows(args: &Compare, part: Part) -> Vec<Row> {
    let (row, batch) = (|name: &str, system, is_base| Row { name: name.to_owned(), system, is_base }, batch_of(part));
    let mut rows = vec![row(MOSO, System::Moso(part, None), false)];
    let builds = args.programs.iter().map(|path| (format!("moso, {}", path.display()), Some(path.clone())));
    rows.extend(builds.map(|(name, path)| row(&name, System::Moso(part, path), true)));
    rows.extend(match part {
        Part::Service => vec![
            row("BullMQ, one copy", System::BullMq { replicas: 0 }, true),
            row("BullMQ, two replicas", System::BullMq { replicas: 2 }, true),
        ],
        Part::Single | Part::Batches => vec![
            row("Redis", System::Redis { program: REDIS, replicas: 0, batch }, true),
            row("Valkey, two replicas", System::Redis { program: VALKEY, replicas: 2, batch }, true),
            row("NATS JetStream, three nodes", System::Nats { batch }, false),
        ],
        Part::Commands => vec![row("HyperQueue", System::HyperQueue, true)],
    });
    rows
}

fn plan(args: &Compare) -> Plan {
    Plan { length: args.length(), ..Plan::new("compare") }
}

fn load(args: &Compare, batch: u32) -> Lifecycle {
    let jobs = args.jobs.map_or(u64::MAX, |jobs| u64::from(jobs) * if batch > 1 { 8 } else { 1 });
    Lifecycle::standard(jobs, batch, args.backlog)
}

impl System {
    async fn check(&self) -> Result<()> {
        let client = || {
            ensure!(cfg!(feature = "peers"), "build moso-bench with `--features peers`, apart from the node");
            Ok(())
        };
        match self {
            System::Moso(..) => Ok(()),
            System::Redis { program, .. } => client().and(is_installed(program)),
            System::Nats { .. } => client().and(is_installed(NATS)),
            System::BullMq { .. } => is_installed(VALKEY).and(service::has_bullmq().await),
            System::HyperQueue => commands::has_hyperqueue().await,
        }
    }

    /// Starts the system in the empty directory `--data`, and returns its report and its version.
    pub async fn measure(&self, common: &Common, args: &Compare) -> Result<(Report, String)> {
        match self {
            System::Moso(part, binary) => moso(common, args, *part, binary.clone()).await,
            #[cfg(feature = "peers")]
            &System::Redis { program, replicas, batch } => {
                let (servers, load) = (super::servers::redis(program, replicas, common).await?, load(args, batch));
                let redis = super::redis::Redis::open(&servers.url, load.queues, replicas > 0).await?;
                Ok((
                    super::peer::pass(common, &load, plan(args), redis, || servers.cpu_s()).await?,
                    servers.version().await?,
                ))
            }
            #[cfg(feature = "peers")]
            &System::Nats { batch } => {
                let (servers, load) = (super::servers::nats(common).await?, load(args, batch));
                let (nats, version) = super::nats::Nats::open(&servers.url, load.queues).await?;
                Ok((super::peer::pass(common, &load, plan(args), nats, || servers.cpu_s()).await?, version))
            }
            #[cfg(not(feature = "peers"))]
            System::Redis { .. } | System::Nats { .. } => unreachable!("`check` leaves these rows out"),
            System::BullMq { replicas } => service::bullmq(common, args, *replicas).await,
            System::HyperQueue => commands::hyperqueue(common, args).await,
        }
    }
}

async fn moso(common: &Common, args: &Compare, part: Part, binary: Option<PathBuf>) -> Result<(Report, String)> {
    let options = LocalOptions { binary, ..mixed::cluster_options(common)? };
    on_target(common, Target::start(common, options).await?, async |target| {
        let version = target.client().await?.cluster().await?.nodes.remove(0).version;
        let report = match part {
            Part::Service => {
                let driver =
                    Driver::on(common, target, Plan { checks: vec![Check::Jobs, Check::History], ..plan(args) })
                        .await?;
                mixed::apply(&driver, target, service::spec(common, args)?).await?
            }
            Part::Single | Part::Batches => {
                lifecycle::on_moso(common, &load(args, batch_of(part)), target, plan(args)).await?
            }
            Part::Commands => commands::moso(common, args, target).await?,
        };
        Ok((report, version))
    })
    .await
}
