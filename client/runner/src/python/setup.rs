//! Chooses the interpreter for a call.

use super::Python;
use crate::shortage::cannot_start;
use moso_client::{Command, JobOutcome, UnixAccount};
use moso_proto::call::VALUE_BYTES_MAX;
use moso_proto::pilot::error::NOT_RUN;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io;

/// The program that an interpreter runs.
const SERVE: &str = include_str!("serve.py");
/// A module of that program.
const PROVENANCE: &str = include_str!("provenance.py");

/// The part of a call's setup that the worker needs. `serve.py` reads the rest.
#[derive(Deserialize)]
pub struct Setup {
    #[serde(flatten)]
    choice: Choice,
    #[serde(default)]
    env: BTreeMap<String, String>,
    /// Whether `env` is the caller's environment, which replaces the worker's.
    #[serde(default)]
    pub inherits: bool,
    pub account: Option<UnixAccount>,
}

/// A setup has exactly one of these fields. Workers that do not know `interpreter` require `python`, so they refuse
/// such a call instead of running it with their own Python.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Choice {
    /// The worker's own Python of this version.
    Python(String),
    /// The program that the caller has chosen.
    Interpreter(String),
}

impl Setup {
    pub fn parse(json: &[u8]) -> Result<Self, JobOutcome> {
        serde_json::from_slice(json).map_err(|error| {
            JobOutcome::failed("worker", NOT_RUN, format!("the job is not a Python function call: {error}"))
        })
    }

    /// The command that starts the interpreter on a worker with these installations.
    pub fn command(self, pythons: &[Python]) -> Result<Command, JobOutcome> {
        let program = match &self.choice {
            Choice::Interpreter(program) => program,
            Choice::Python(version) => {
                let missing = || format!("this worker does not have Python {version} with cloudpickle installed");
                let found = pythons.iter().find(|own| own.version == *version);
                &found.ok_or_else(|| JobOutcome::not_started(missing()))?.program
            }
        };
        Ok(Command { env: self.env, ..Command::new([program, "-c", SERVE, PROVENANCE, &VALUE_BYTES_MAX.to_string()]) })
    }

    /// The outcome of a call whose interpreter did not start. It costs an attempt only if the caller chose the program.
    pub fn cannot_start(&self, error: &io::Error) -> JobOutcome {
        if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) {
            return cannot_start("Python", error);
        }
        match &self.choice {
            Choice::Python(_) => JobOutcome::not_started(format!("cannot start Python: {error}")),
            Choice::Interpreter(program) => {
                let advice = "install it in a directory that the workers can read, or use the worker's own Python by \
                              omitting python= and passing here=False";
                JobOutcome::failed("worker", NOT_RUN, format!("this worker cannot start {program}: {error}; {advice}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_client::v1::Outcome;

    #[test]
    fn a_missing_interpreter_fails_the_call_only_if_the_caller_chose_it() {
        let pythons = [Python { version: "3.12".into(), program: "/site/python".into() }];
        for (json, program, outcome) in [
            (r#"{"cwd": "/", "python": "3.12"}"#, "/site/python", Outcome::Released),
            (r#"{"cwd": "/", "interpreter": "/ann/python", "version": "3.14"}"#, "/ann/python", Outcome::Failed),
        ] {
            let setup = Setup::parse(json.as_bytes()).unwrap();
            assert_eq!(setup.cannot_start(&io::ErrorKind::NotFound.into()).outcome(), outcome);
            assert_eq!(setup.command(&pythons).unwrap().argv[0], program);
        }
    }
}
