//! moso-bench: load, measurements, replays of traces and chaos against a moso cluster. It reaches the cluster only
//! through `moso-client`, and checks by its own ledger and by the cluster's counts that every job ended exactly once.
//!
//! No layer imports one above it (`tests/layers.rs` checks that):
//!
//! ```text
//! compare/     the same load on other servers
//! scenarios/   the commands that measure a moso cluster
//! mix/         the workloads `service` and `grid`, and their checks
//! chaos/       faults under load, and the checker of what clients were told
//! harness/     the cluster under test, submitters, workers, ledger, measurements, reports
//! args/        the command line
//! ```

mod args;
mod chaos;
mod compare;
mod harness;
mod mix;
mod scenarios;

use anyhow::{Context, Result};
use args::{Cli, Command};
use harness::cluster::until_interrupted;
use scenarios::{
    against, broken_sites, capacity, choice, cleanup, counts, growth, latency, lifecycle, maintenance, merge, overload,
    pages, panda, plans, replay, rest, running, scale, scale_out, shares, soak, survive, tasks, typed, wide_jobs,
};
use std::process::ExitCode;
use tracing_subscriber::EnvFilter;

/// The generator shares its cores with the servers, so it should take little of them.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// RabbitMQ's client logs an error when it asks whether a queue exists and it does not. Workers warn whenever a fault
/// makes them reconnect, and whenever a handler of `chaos` fails on purpose.
const LOG: &str = "warn,lapin=off,moso_client::worker::run::link=error,moso_client::typed::worker::handler=error";

fn main() -> ExitCode {
    let mut cli = Cli::read(std::env::args_os()).unwrap_or_else(|error| error.exit());
    for warning in cli.common.invocation.warnings() {
        eprintln!("moso-bench: warning: {warning}");
    }
    // A workload kills thousands of running jobs, and checks refused results itself.
    let more = if cli.command.has_workload() { ",moso_client::worker::run::results=error" } else { "" };
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(format!("{LOG}{more}")));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(cli.common.threads.max(1)).enable_all().build();
    match runtime.context("cannot start the async runtime").and_then(|runtime| runtime.block_on(run(&mut cli))) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("moso-bench: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether every check passed. `until_interrupted` drops a command on Ctrl-C, which ends the processes it
/// started; the other commands handle Ctrl-C themselves.
async fn run(cli: &mut Cli) -> Result<bool> {
    cli.common.find_cluster()?;
    let common = &cli.common;
    let has_production = cli.command.has_workload()
        || matches!(
            cli.command,
            Command::Capacity(_)
                | Command::Chaos(_)
                | Command::Overload(_)
                | Command::Running(_)
                | Command::ScaleOut(_)
                | Command::Survive(_)
                | Command::Maintenance(_)
        );
    anyhow::ensure!(
        has_production || !common.production,
        "--production can only be used with `capacity`, `chaos`, `overload`, `running`, `scale-out`, `survive`, \
         `upkeep` and `soak --workload`"
    );
    harness::report::check_paths(common)?;
    match &cli.command {
        Command::Capacity(args) => capacity::run(common, args).await,
        Command::Failures(args) => typed::failures::run(common, args).await,
        Command::Typed(args) => typed::run(common, args).await,
        Command::Lifecycle(args) => lifecycle::run(common, args).await,
        Command::Running(args) => running::run(common, args).await,
        Command::Survive(args) => survive::run(common, args).await,
        Command::WorkerHost => survive::serve_host().await,
        Command::Latency(args) => latency::run(common, args).await,
        Command::Replay(args) if args.choice => choice::run(common, args).await,
        Command::Replay(args) => replay::run(common, args).await,
        Command::Plans(args) => plans::run(common, args).await,
        Command::BrokenSites(args) => broken_sites::run(common, args).await,
        Command::WideJobs(args) => wide_jobs::run(common, args).await,
        Command::Shares(args) => shares::run(common, args).await,
        Command::Merge(args) => merge::run(common, args),
        Command::Cleanup(args) => cleanup::run(common, args).await,
        Command::Pages(args) => pages::run(common, args).await,
        Command::Panda(args) => panda::run(common, args).await,
        Command::Tasks(args) => tasks::run(common, args).await,
        Command::Peer(args) => compare::peer(common, args).await,
        Command::Compare(args) => until_interrupted(compare::run(common, args)).await,
        Command::BareNode(args) => compare::bare_node(args).await,
        Command::Chaos(args) => until_interrupted(chaos::run(common, args)).await,
        Command::Against(args) => until_interrupted(against::run(common, args)).await,
        Command::Counts(args) => until_interrupted(counts::run(common, args)).await,
        Command::Rest(args) => until_interrupted(rest::run(common, args)).await,
        Command::Growth(args) => until_interrupted(growth::run(common, args)).await,
        Command::Maintenance(args) => until_interrupted(maintenance::run(common, args)).await,
        Command::Soak(args) => until_interrupted(soak::run(common, args)).await,
        Command::Overload(args) => until_interrupted(overload::run(common, args)).await,
        Command::ScaleOut(args) => until_interrupted(scale_out::run(common, args)).await,
        Command::Scale(args) => until_interrupted(scale::run(common, args)).await,
    }
}
