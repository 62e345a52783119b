//! How the program was called, for reports and warnings.

use super::{Cli, effect, help};
use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

/// Arguments that may contain a password or a key.
const SECRET: [&str; 2] = ["url", "address"];

/// Options are identified by their long names, without the dashes.
#[derive(Debug, Default)]
pub struct Invocation {
    pub started: Option<SystemTime>,
    /// The options that have an effect, including their defaults.
    pub options: BTreeMap<String, String>,
    /// The cluster under test, as it described itself.
    pub cluster: OnceLock<serde_json::Value>,
    given: BTreeSet<String>,
    /// The options that have no effect, each with the circumstance that causes this.
    unused: BTreeMap<String, String>,
}

impl Invocation {
    pub fn is_given(&self, option: &str) -> bool {
        self.given.contains(option)
    }

    pub fn has_effect(&self, option: &str) -> bool {
        !self.unused.contains_key(option)
    }

    pub fn warnings(&self) -> Vec<String> {
        let given = self.unused.iter().filter(|(option, _)| self.is_given(option));
        given.map(|(option, when)| format!("--{option} has no effect {when}")).collect()
    }
}

impl Cli {
    /// Parses a command line, and fills in its [`Invocation`].
    pub fn read(args: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<Cli, clap::Error> {
        let mut parser = help::grouped(Cli::command());
        let matches = parser.try_get_matches_from_mut(args)?;
        let mut cli = Cli::from_arg_matches(&matches)?;
        let (command, matches) = matches.subcommand().expect("a command is required");
        let mut invocation = Invocation { started: Some(SystemTime::now()), ..Invocation::default() };
        for arg in parser.find_subcommand(command).expect("it was just parsed").get_arguments() {
            let id = arg.get_id().as_str();
            let name = arg.get_long().unwrap_or(id);
            if matches.value_source(id) == Some(ValueSource::CommandLine) {
                invocation.given.insert(name.to_owned());
            }
            if let Some(when) = effect::lacking(&cli, command, name, arg.is_global_set()) {
                invocation.unused.insert(name.to_owned(), when);
            } else if let Some(values) = matches.get_raw(id).filter(|_| !SECRET.contains(&name)) {
                let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
                invocation.options.insert(name.to_owned(), values.join(","));
            }
        }
        cli.common.invocation = Arc::new(invocation);
        Ok(cli)
    }
}

#[cfg(test)]
mod tests {
    use crate::args::parse;

    #[test]
    fn options_are_recorded_with_defaults_and_without_secrets() {
        let options = |args| parse(args).unwrap().common.invocation.options.clone();
        let peer = options("--seed 7 peer --kind redis --url redis://:hunter2@localhost --jobs 5 --nodes 9");
        assert_eq!(["seed", "jobs", "batch", "patience"].map(|name| peer[name].as_str()), ["7", "5", "100", "180s"]);
        assert!(!peer.contains_key("nodes"));
        assert!(!format!("{peer:?} {:?}", options("pages http://localhost/?key=hunter2")).contains("hunter2"));
    }
}
