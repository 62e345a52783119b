//! `moso`: the command of users and operators.

mod cli;
mod error;
mod format;
mod web;

use std::process::ExitCode;

fn main() -> ExitCode {
    let args = cli::Args::read();
    let log = tracing_subscriber::EnvFilter::try_from_env("MOSO_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("warn"));
    tracing_subscriber::fmt().with_env_filter(log).with_writer(std::io::stderr).init();
    // For the login provider; connections to nodes name their own. This fails only if it was done before.
    let _ = rustls::crypto::ring::default_provider().install_default();
    match cli::run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // `head` and the like close the pipe when they have seen enough.
            if !cli::exit::is_broken_pipe(&error) {
                eprintln!("moso: {}", cli::exit::explain(&error));
            }
            ExitCode::from(cli::exit::code(&error))
        }
    }
}
