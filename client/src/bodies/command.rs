//! Jobs that run a command line.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A command line, which is the body of jobs with the body type [`Command::BODY_TYPE`]. It is encoded as JSON, so that
/// other languages can use it too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Program and arguments. Not empty. They are run without a shell.
    pub argv: Vec<String>,
    /// Environment variables set in addition to the worker's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Working directory; `None`: the worker's. A relative path starts at the worker's directory, not the submitter's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cwd: Option<String>,
}

/// The body is not a command. Its submitter must correct it.
#[derive(Debug, thiserror::Error)]
#[error("the body is not a command: {0}")]
pub struct BadCommand(String);

impl Command {
    /// The body type of command lines.
    pub const BODY_TYPE: &'static str = moso_proto::body_type::COMMAND;

    /// A command that uses the worker's environment and working directory.
    pub fn new(argv: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Command { argv: argv.into_iter().map(Into::into).collect(), ..Command::default() }
    }

    /// A command that `sh` runs.
    pub fn shell(script: impl Into<String>) -> Self {
        Command::new(["sh".to_owned(), "-c".to_owned(), script.into()])
    }

    /// Encodes the command as a body.
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("strings and maps of strings are always JSON").into()
    }

    /// Decodes a body.
    ///
    /// # Errors
    /// [`BadCommand`] if it is not the JSON of a command, or names no program.
    pub fn decode(body: &[u8]) -> Result<Self, BadCommand> {
        let command: Command = serde_json::from_slice(body).map_err(|error| BadCommand(error.to_string()))?;
        if command.argv.first().is_none_or(String::is_empty) {
            return Err(BadCommand("argv does not specify a program".into()));
        }
        Ok(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comes_back_as_it_was() {
        let mut command = Command::new(["sh", "-c", "echo \"ü\""]);
        command.env.insert("SEED".into(), "7".into());
        command.cwd = Some("/tmp".into());
        assert_eq!(Command::decode(&command.encode()).unwrap(), command);
        let plain = Command::decode(br#"{"argv":["true"]}"#).unwrap();
        assert_eq!(plain, Command::new(["true"]));
    }

    #[test]
    fn refuses_what_is_no_command() {
        for bad in [&b"\xff"[..], b"{}", br#"{"argv":[]}"#, br#"{"argv":[""]}"#] {
            assert!(Command::decode(bad).is_err(), "{bad:?}");
        }
    }
}
