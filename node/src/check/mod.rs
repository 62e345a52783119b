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
use std::net::SocketAddr;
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
            check(&config, cli.config.as_deref(), &mut found);
            folders::check_secrets(&config, cli.config.as_deref(), &mut found);
        }
        Err(error) => found.mistake(error),
    }
    found.sorted()
}

fn check(config: &Config, file: Option<&Path>, found: &mut Problems) {
    if !config.insecure {
        certificates::check(config, found);
        keys::check(config, found);
    }
    found.take(Notifier::new(config));
    found.take(config.catalogue());
    folders::check(config, file, found);
    check_ports(config, found);
    let (need, limit) = (Need::of(config), open_files::hard_limit());
    match need.refusal(limit) {
        Some(text) => found.mistake(text),
        None => need.warning(limit).into_iter().for_each(|text| found.warning(text)),
    }
}

/// Otherwise only the next start would show it.
fn check_ports(config: &Config, found: &mut Problems) {
    let given = [("api", &config.api), ("peer", &config.peer), ("http", &config.http), ("panda", &config.panda)];
    let given: Vec<(_, SocketAddr)> = given.iter().filter_map(|(key, text)| Some((key, text.parse().ok()?))).collect();
    for (at, (key, one)) in given.iter().enumerate().filter(|(_, (_, one))| one.port() != 0) {
        let is_everywhere =
            |wide: &SocketAddr, other: &SocketAddr| wide.ip().is_unspecified() && wide.is_ipv4() == other.is_ipv4();
        let meets =
            |other: &SocketAddr| one.ip() == other.ip() || is_everywhere(one, other) || is_everywhere(other, one);
        if let Some((first, _)) = given[..at].iter().find(|(_, other)| other.port() == one.port() && meets(other)) {
            found.mistake(format!("{key} = {one}: this port is already used by {first}: choose a different port"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_listeners_cannot_share_a_port() {
        for (http, mistakes) in [("127.0.0.1:7400", 1), ("0.0.0.0:7402", 0), ("[::1]:7400", 0)] {
            let config = Config { api: "0.0.0.0:7400".into(), http: http.into(), ..Config::default() };
            let mut found = Problems::default();
            check_ports(&config, &mut found);
            assert_eq!(found.sorted().len(), mistakes, "{http}");
        }
    }
}
