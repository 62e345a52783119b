//! `moso`: the command of users and operators. As `moso node`, or under the name `moso-node`, it is a node.

#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports, reason = "the complete build checks this"))]

mod cli;
mod error;
mod fields;
mod format;
#[cfg(feature = "server")]
mod provision;
#[cfg(feature = "server")]
mod setup;
mod shares;
mod sites;
mod web;

use std::ffi::OsString;
use std::io::{IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;

/// RocksDB uses it too.
#[cfg(feature = "server")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    #[cfg(feature = "server")]
    if let Some(args) = node_arguments(std::env::args_os().collect()) {
        // Tools such as `pgrep moso-node` go by this name. Without it, a node still works.
        let _ = nix::sys::prctl::set_name(c"moso-node");
        return moso_node::program::main(args);
    }
    let args = cli::Args::read();
    let log = tracing_subscriber::EnvFilter::try_from_env("MOSO_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("warn"));
    let log = tracing_subscriber::fmt().with_env_filter(log).with_writer(std::io::stderr);
    // Otherwise a closed terminal would make every line of the log panic.
    let log = log.with_ansi(std::io::stderr().is_terminal()).log_internal_errors(false);
    // A command that ends at once tells its user, who needs neither the time nor a module's name.
    if args.keeps_running() {
        log.init()
    } else {
        log.without_time().with_target(false).init()
    }
    #[cfg(feature = "server")]
    if args.keeps_running()
        && let Err(error) = moso_node::hangup::survive()
    {
        tracing::warn!(%error, "cannot install a SIGHUP handler, so SIGHUP will terminate this process");
    }
    // For the login provider; connections to nodes name their own. This fails only if it was done before.
    let _ = moso_tls::provider().install_default();
    match cli::run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // `head` and the like close the pipe when they have seen enough.
            if !cli::exit::is_broken_pipe(&error) {
                // The terminal may be closed.
                let _ = writeln!(std::io::stderr(), "moso: {}", format::terminal::lines(&cli::exit::explain(&error)));
            }
            ExitCode::from(cli::exit::code(&error))
        }
    }
}

/// The command line for a node, if this program is to be one.
fn node_arguments(mut args: Vec<OsString>) -> Option<Vec<OsString>> {
    match &args[..] {
        [program, ..] if Path::new(program).ends_with("moso-node") => Some(args),
        [_, command, ..] if command == "node" => {
            args.splice(..2, ["moso node".into()]);
            Some(args)
        }
        _ => None,
    }
}
