//! Reads a command line.

use super::{Cli, Invocation, effect, help};
use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _};
use std::ffi::OsString;
use std::sync::Arc;
use std::time::SystemTime;

impl Cli {
    /// Parses a command line, and fills in its [`Invocation`]. It refuses options that have no effect.
    pub fn read(args: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<Cli, clap::Error> {
        let mut parser = help::grouped(Cli::command());
        let matches = parser.try_get_matches_from_mut(args)?;
        let mut cli = Cli::from_arg_matches(&matches)?;
        let (command, matches) = matches.subcommand().expect("a command is required");
        let mut invocation = Invocation { started: Some(SystemTime::now()), ..Invocation::default() };
        for arg in parser.find_subcommand(command).expect("it was just parsed").get_arguments() {
            let id = arg.get_id().as_str();
            let name = arg.get_long().unwrap_or(id);
            let is_given = matches.value_source(id) == Some(ValueSource::CommandLine);
            invocation.given.extend(is_given.then(|| name.to_owned()));
            if let Some(when) = effect::lacking(&cli, command, name, arg.is_global_set()) {
                if is_given {
                    let message = format!("--{name} has no effect {when}: leave it out\n");
                    return Err(clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, message));
                }
            } else if let Some(values) = matches.get_raw(id) {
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
    fn the_options_that_have_an_effect_are_recorded_with_their_defaults() {
        let options = parse("--seed 7 panda --jobs 5").unwrap().common.invocation.options.clone();
        assert_eq!(["seed", "jobs", "pilots", "patience"].map(|name| options[name].as_str()), ["7", "5", "64", "180s"]);
        assert!(!options.contains_key("seconds"));
    }
}
