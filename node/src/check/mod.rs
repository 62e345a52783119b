//! Finds what is wrong with a node's configuration, the files that it names, and the machine: for `--check-config` and
//! `moso doctor`. It changes nothing, and asks no other machine, so it can run beside the node.

mod certificates;
mod folders;
mod keys;
mod problem;

pub use problem::{Problem, Severity};

use crate::config::{Cli, Config};
use crate::net::notifier::Notifier;
use crate::open_files::{self, Need};
use problem::Problems;
use std::path::Path;

/// The problems of a node that this process would start with this configuration file. Mistakes come first.
pub fn problems(config_file: &Path) -> Vec<Problem> {
    problems_with(&Cli { config: Some(config_file.to_owned()), ..Cli::default() })
}

/// Like [`problems`], with flags that override the file.
pub fn problems_with(cli: &Cli) -> Vec<Problem> {
    let mut found = Problems::default();
    match Config::read_leniently(cli, std::env::vars()) {
        Ok((config, mistakes)) => {
            mistakes.into_iter().for_each(|text| found.mistake(text));
            check(&config, &mut found);
            folders::check_secrets(&config, cli.config.as_deref(), &mut found);
        }
        Err(error) => found.mistake(error),
    }
    found.sorted()
}

fn check(config: &Config, found: &mut Problems) {
    if !config.insecure {
        certificates::check(config, found);
        keys::check(config, found);
    }
    found.take(Notifier::new(config));
    found.take(config.catalogue());
    folders::check(config, found);
    let (need, limit) = (Need::of(config), open_files::hard_limit());
    match need.refusal(limit) {
        Some(text) => found.mistake(text),
        None => need.warning(limit).into_iter().for_each(|text| found.warning(text)),
    }
}
