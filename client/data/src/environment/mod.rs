//! The environment variables that a job inherits from its submitter; see [`FileTask::here`](crate::FileTask::here).

pub mod limits;
mod names;
mod packed;
pub mod script;
mod secrets;
/// This process's working directory, as a job's body names it.
pub(crate) fn directory() -> Result<String> {
    let directory = std::env::current_dir().context(|| "cannot determine the current directory")?;
    let invalid = |path| Error::Invalid(format!("the directory name {path:?} is not valid UTF-8: rename it"));
    directory.into_os_string().into_string().map_err(invalid)
}

#[cfg(test)]
mod tests;

pub use names::is_machine_specific;

use crate::error::{Error, IoContext as _, Result};
use moso_client::{StagedCommand, UnixAccount};
use moso_proto::body_type::HIDDEN_VARIABLES;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::{Mutex, PoisonError};

/// A larger body may exceed the default limit of 64 KiB once it names its files.
const LARGE_BYTES: usize = 65_000;

/// Gives a command this process's variables and umask.
pub(crate) fn inherit(body: &mut StagedCommand) {
    Environment::current().apply_to(body);
    body.account = Some(UnixAccount::current());
    pack_if_large(body);
}

/// Small environments stay as they are, because packing costs time and hides them from readers.
pub(crate) fn pack_if_large(body: &mut StagedCommand) {
    if body.encode().len() <= LARGE_BYTES {
        return;
    }
    let variables = body.inherited.as_mut().map(std::mem::take).unwrap_or_default();
    if !variables.is_empty() {
        body.packed_variables = Some(packed::pack(&serde_json::to_vec(&variables).expect("strings are always JSON")));
    }
    // Jobs can do without the copy for as long as the file stays as it is.
    if body.encode().len() > LARGE_BYTES {
        body.script.iter_mut().for_each(|script| script.copy = None);
    }
    if let bytes @ LARGE_BYTES.. = body.encode().len()
        && let Some((largest, _)) = variables.iter().max_by_key(|(_, value)| value.len())
    {
        tracing::warn!(
            "the job's body takes {bytes} bytes, even with your environment compressed. If the cluster refuses the task, \
             unset large variables such as {}, or ask an operator to raise the setting body_bytes_max",
            largest.escape_debug()
        );
    }
}

/// Moves a body's compressed variables to its [inherited](StagedCommand::inherited) ones.
///
/// # Errors
/// If they are damaged, or were hidden from whoever has read the body.
pub fn unpack(body: &mut StagedCommand) -> Result<()> {
    if body.command.env.values().chain(&body.packed_variables).any(|text| text == HIDDEN_VARIABLES) {
        return Err(Error::Invalid(
            "the job's body was copied from another user's job, whose variables are hidden: submit it with your own"
                .into(),
        ));
    }
    let Some(text) = body.packed_variables.take() else { return Ok(()) };
    let damaged = |error| Error::Damaged(format!("the job's variables are damaged: {error}"));
    body.inherited
        .get_or_insert_default()
        .append(&mut serde_json::from_slice(&packed::unpack(&text)?).map_err(damaged)?);
    Ok(())
}

/// The inherited variables that may influence a result, in a form that is the same in the submitter's next terminal.
pub(crate) fn settings(body: &StagedCommand) -> Result<BTreeMap<String, String>> {
    let mut body = body.clone();
    unpack(&mut body)?;
    let mut variables = body.inherited.unwrap_or_default();
    variables.retain(|name, _| !names::describes_session(name));
    // A nested shell adds the same directories again.
    for (_, list) in variables.iter_mut().filter(|(name, _)| name.ends_with("PATH") || name.ends_with("_DIRS")) {
        let mut seen = std::collections::HashSet::new();
        *list = Vec::from_iter(list.split(':').filter(|directory| seen.insert(*directory))).join(":");
    }
    Ok(variables)
}

/// A process's environment, divided into the variables that jobs inherit and those that are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Environment {
    /// The variables that jobs inherit.
    pub variables: BTreeMap<String, String>,
    /// The names of unmistakable secrets. They are left out, because a job's variables are stored and backed up.
    pub secrets: Vec<String>,
    /// The names of variables that are left out because they are not UTF-8.
    pub not_utf8: Vec<String>,
}

impl Environment {
    /// The environment of this process.
    pub fn current() -> Self {
        Self::new(std::env::vars_os())
    }

    /// Filters variables. moso's own settings, the state of tools such as direnv, and
    /// [machine-specific](is_machine_specific) variables are dropped silently.
    pub fn new(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let (mut environment, mut hidden) = (Self::default(), Vec::new());
        for (raw_name, value) in BTreeMap::from_iter(variables) {
            let name = raw_name.to_string_lossy().into_owned();
            // In a simulation, `TEMP` is as often a temperature as a directory.
            let is_temperature = name == "TEMP" && !value.as_encoded_bytes().contains(&b'/');
            if name.starts_with("MOSO_") || names::is_snapshot(&name) || is_machine_specific(&name) && !is_temperature {
                continue;
            }
            match raw_name.to_str().and(value.to_str()) {
                None => environment.not_utf8.push(name),
                Some(value) if secrets::is_secret(&name, value) => {
                    hidden.push(value.to_owned());
                    environment.secrets.push(name);
                }
                Some(value) => _ = environment.variables.insert(name, value.to_owned()),
            }
        }
        let copies = environment.variables.extract_if(.., |name, value| {
            !names::selects_software(name) && hidden.iter().any(|secret| secrets::is_copied_in(secret, value))
        });
        environment.secrets.extend(copies.map(|(name, _)| name));
        environment
    }

    /// Makes a command inherit the variables, and logs warnings about those that are left out. A command that runs in
    /// an image does not inherit search paths and the like, which would hide the image's software.
    pub fn apply_to(&self, body: &mut StagedCommand) {
        // A workflow engine submits thousands of tasks from one environment.
        static LAST_WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());
        let warnings = self.warnings(&body.command.env);
        let mut last = LAST_WARNINGS.lock().unwrap_or_else(PoisonError::into_inner);
        for warning in warnings.iter().filter(|warning| !last.contains(warning)) {
            tracing::warn!("{warning}");
        }
        *last = warnings;

        let mut variables = self.variables.clone();
        variables.retain(|name, _| !body.command.env.contains_key(name));
        variables.retain(|name, _| body.image.is_none() || !names::selects_software(name));
        (body.inherited, body.packed_variables) = (Some(variables), None);
    }

    /// What the submitter should know, unless they have set the variable explicitly.
    fn warnings(&self, explicit: &BTreeMap<String, String>) -> Vec<String> {
        let list = |names: &[String]| {
            let names = names.iter().filter(|name| !explicit.contains_key(*name));
            let names: Vec<_> = names.map(|name| name.escape_debug().to_string()).collect();
            (!names.is_empty()).then(|| names.join(", "))
        };
        let mut warnings = Vec::new();
        if let Some(names) = list(&self.secrets) {
            warnings.push(format!(
                "left out variables that look like secrets: {names}. To pass one anyway, add --env NAME; its value is \
                 then stored in the cluster and its backups"
            ));
        }
        if let Some(names) = list(&self.not_utf8) {
            warnings.push(format!("left out variables that are not valid UTF-8: {names}"));
        }
        warnings
    }
}
