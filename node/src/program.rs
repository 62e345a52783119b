//! The program of a node, which `moso-node` and `moso node` both run.

use crate::check::{self, Severity};
use crate::cli::{Command, MosoNode};
use crate::config::{Cli, Config, first_start};
use crate::node::Reloads;
use crate::open_files::{self, Need};
use clap::Parser;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use moso_base::error::Error;
use moso_proto::health::EXIT_PORT_TAKEN;
use std::ffi::OsString;
use std::process::ExitCode;
use tikv_jemalloc_ctl::{background_thread, max_background_threads};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

/// Upper bounds of the histograms' buckets, s.
const BUCKETS: [f64; 16] = [1e-5, 3e-5, 1e-4, 3e-4, 1e-3, 2e-3, 5e-3, 1e-2, 2e-2, 5e-2, 0.1, 0.2, 0.5, 1.0, 3.0, 10.0];
/// Exit code for an invalid configuration.
const EXIT_CONFIG: u8 = 2;

/// Runs a command line, whose first word is the name of the program.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let filter = crate::log_filter::from_env();
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_writer(std::io::stderr);
    // Otherwise a closed terminal would make every line of the log panic.
    log.log_internal_errors(false).init();
    let MosoNode { node, command } = MosoNode::parse_from(args);
    match command {
        Some(Command::Restore(restore)) => return ended(restore.run()),
        Some(Command::Recover(recover)) => return ended(recover.run().map(|report| print!("{report}"))),
        Some(Command::Offline(offline)) => return offline.run(),
        None => {}
    }
    if node.problems_as_json {
        let printed = serde_json::to_writer(std::io::stdout(), &check::problems_with(&node));
        return ended(printed.map_err(|error| Error::io("printing the problems", error.into())));
    }
    if node.check_config && !report_problems(&node) {
        return EXIT_CONFIG.into();
    }
    let config = match Config::load(&node) {
        Ok(config) => config,
        Err(error) => {
            eprintln!("moso-node: {error}");
            return EXIT_CONFIG.into();
        }
    };
    if node.print_config {
        print!("{}", config.to_toml());
    }
    if node.check_config {
        println!("ok");
    }
    if node.print_config || node.check_config {
        return ExitCode::SUCCESS;
    }
    ended(start(config, node).inspect_err(|error| tracing::error!(%error, "the node is exiting")))
}

/// Prints all problems. Returns whether they are only warnings.
fn report_problems(cli: &Cli) -> bool {
    let problems = check::problems_with(cli);
    problems.iter().for_each(|problem| eprintln!("moso-node: {problem}"));
    problems.iter().all(|problem| problem.severity != Severity::Mistake)
}

fn ended(result: Result<(), Error>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("moso-node: {error}");
            match error {
                Error::Io { source, .. } if source.kind() == std::io::ErrorKind::AddrInUse => EXIT_PORT_TAKEN.into(),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

fn check_open_files(config: &Config) -> Result<(), Error> {
    let (need, limit) = (Need::of(config), open_files::raise_limit());
    if let Some(why) = need.refusal(limit) {
        return Err(Error::Config(vec![why]));
    }
    need.reserve(limit);
    need.warning(limit).into_iter().for_each(|why| tracing::warn!("{why}"));
    Ok(())
}

/// Without a thread of its own, jemalloc keeps what a thread has freed before it went to sleep.
fn return_freed_memory() {
    if let Err(error) = max_background_threads::write(1).and_then(|()| background_thread::write(true)) {
        tracing::warn!(%error, "the memory allocator has no background thread, so freed memory may not be returned \
             to the system");
    }
}

fn start(config: Config, cli: Cli) -> Result<(), Error> {
    let signals = |source| Error::Io { what: "listening for signals".into(), source };
    crate::hangup::survive().map_err(signals)?;
    cli.config.iter().try_for_each(|file| first_start::check(file, &config))?;
    check_open_files(&config)?;
    return_freed_memory();
    let metrics = metrics()?;
    let runtime =
        runtime(config.api_threads).map_err(|source| Error::Io { what: "starting the threads".into(), source })?;
    runtime.block_on(async move {
        let mut terminate = signal(SignalKind::terminate()).map_err(signals)?;
        let reloads = Reloads { signal: signal(SignalKind::hangup()).map_err(signals)?, cli };
        let stop = async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = tokio::signal::ctrl_c() => {}
            }
        };
        crate::node::run(config, metrics, reloads, stop).await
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
    let failed = |error: String| Error::Io { what: "setting up metrics".into(), source: std::io::Error::other(error) };
    PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &BUCKETS)
        .map_err(|e| failed(e.to_string()))?
        .install_recorder()
        .map_err(|e| failed(e.to_string()))
}
