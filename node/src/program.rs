//! The program of a node, which `moso-node` and `moso node` both run.

use crate::cli::{Command, MosoNode};
use crate::config::Config;
use crate::model::error::Error;
use clap::Parser;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

/// Upper bounds of the histograms' buckets, s.
const BUCKETS: [f64; 16] = [1e-5, 3e-5, 1e-4, 3e-4, 1e-3, 2e-3, 5e-3, 1e-2, 2e-2, 5e-2, 0.1, 0.2, 0.5, 1.0, 3.0, 10.0];
/// How often measured times are added to the histograms. Until then, each one takes memory.
const METRICS_UPKEEP: Duration = Duration::from_secs(2);
/// Exit code for an invalid configuration.
const EXIT_CONFIG: u8 = 2;

/// Runs a command line, whose first word is the name of the program.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let filter = tracing_subscriber::EnvFilter::try_from_env("MOSO_LOG").unwrap_or_else(|_| "info".into());
    tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_writer(std::io::stderr).init();
    let MosoNode { node, command } = MosoNode::parse_from(args);
    match command {
        Some(Command::Restore(restore)) => return ended(restore.run()),
        Some(Command::Offline(offline)) => return offline.run(),
        None => {}
    }
    let config = match Config::load(&node) {
        Ok(config) => config,
        Err(error) => {
            eprintln!("moso-node: {error}");
            return EXIT_CONFIG.into();
        }
    };
    ended(start(config).inspect_err(|error| tracing::error!(%error, "the node ends")))
}

fn ended(result: Result<(), Error>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("moso-node: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Raises the limit of open files as far as the system allows, because every connection, table and log file needs one.
fn raise_descriptor_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        && soft < hard
        && let Err(error) = setrlimit(Resource::RLIMIT_NOFILE, hard, hard)
    {
        tracing::warn!(%error, soft, hard, "cannot raise the limit of open files");
    }
}

fn start(config: Config) -> Result<(), Error> {
    raise_descriptor_limit();
    let metrics = metrics()?;
    let runtime =
        runtime(config.api_threads).map_err(|source| Error::Io { what: "starting the threads".into(), source })?;
    runtime.block_on(async move {
        let maintenance = metrics.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(METRICS_UPKEEP).await;
                maintenance.run_upkeep();
            }
        });
        let mut terminate = signal(SignalKind::terminate())
            .map_err(|source| Error::Io { what: "listening for signals".into(), source })?;
        let stop = async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = tokio::signal::ctrl_c() => {}
            }
        };
        crate::node::run(config, metrics, stop).await
    })
}

/// With one thread, tasks run in the order in which they were woken, so answers that are ready together leave in fewer
/// writes. Several threads steal tasks from each other instead.
fn runtime(threads: usize) -> std::io::Result<Runtime> {
    match threads {
        1 => Builder::new_current_thread().enable_all().build(),
        _ => Builder::new_multi_thread().worker_threads(threads).thread_name("api").enable_all().build(),
    }
}

fn metrics() -> Result<PrometheusHandle, Error> {
    let failed =
        |error: String| Error::Io { what: "starting the metrics".into(), source: std::io::Error::other(error) };
    PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &BUCKETS)
        .map_err(|e| failed(e.to_string()))?
        .install_recorder()
        .map_err(|e| failed(e.to_string()))
}
