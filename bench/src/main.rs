//! moso-bench: load, measurements, replays of traces and chaos against a moso cluster. It reaches the cluster only
//! through `moso-client`, and checks by its own ledger and by the cluster's counts that every job ended exactly once.
//!
//! No layer imports one above it (`tests/layers.rs` checks that):
//!
//! ```text
//! compare/     the same load on other builds and systems
//! commands/    what each command asks of the driver
//! chaos/       random faults under load, and the checker of what clients were told
//! workloads/   the jobs: plain ones, `service`, `grid`, and those of PanDA's pilots
//! driver/      paces the load, runs the workers, keeps the ledger, measures and reports
//! cluster/     the cluster under test
//! args/        the command line
//! ```

mod args;
mod chaos;
mod cluster;
mod commands;
mod compare;
mod driver;
mod workloads;

use anyhow::{Context, Result};
use args::{Cli, Command};
use cluster::until_interrupted;
use commands::{
    capacity, cleanup, counts, latency, lifecycle, merge, panda, replay, running, scale_out, soak, survive,
};
use std::process::ExitCode;
use tracing_subscriber::EnvFilter;

/// The generator shares its cores with the servers, so it should take little of them.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Workers warn whenever a fault makes them reconnect, a handler fails on purpose, or a result is refused, which the
/// ledger counts.
const LOG: &str = "warn,moso_client::worker::run=error,moso_client::typed::worker::handler=error";

fn main() -> ExitCode {
    let mut cli = Cli::read(std::env::args_os()).unwrap_or_else(|error| error.exit());
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(LOG));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(cli.common.threads).enable_all().build();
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
    driver::setup::check_paths(common)?;
    cluster::raise_open_files_limit()?;
    match &cli.command {
        Command::Capacity(args) => capacity::run(common, args).await,
        Command::Lifecycle(args) => lifecycle::run(common, args).await,
        Command::Latency(args) => latency::run(common, args).await,
        Command::Running(args) => running::run(common, args).await,
        Command::Replay(args) => replay::run(common, args).await,
        Command::Panda(args) => panda::run(common, args).await,
        Command::Merge(args) => merge::run(common, args),
        Command::Cleanup(args) => cleanup::run(common, args).await,
        Command::Survive(args) => survive::run(common, args).await,
        Command::WorkerHost => survive::serve_host().await,
        Command::Soak(args) => soak::run(common, args).await,
        Command::Counts(args) => counts::run(common, args).await,
        Command::Chaos(args) => until_interrupted(chaos::run(common, args)).await,
        Command::ScaleOut(args) => until_interrupted(scale_out::run(common, args)).await,
        Command::Compare(args) => until_interrupted(compare::run(common, args)).await,
    }
}
