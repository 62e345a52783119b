//! Jobs that run a command line with files, which their worker stages in and out.

use crate::bodies::command::Command;
use crate::bodies::shell::{Script, UnixAccount};
use bytes::Bytes;
use moso_proto::body_type;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Not;

/// A command with files: the body of jobs with its [body type](StagedCommand::BODY_TYPE), encoded as JSON. The crate
/// `moso-data` submits such jobs, and `moso-runner` runs them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StagedCommand {
    /// The command, with placeholders such as `{inputs}`.
    #[serde(flatten)]
    pub command: Command,
    /// Name of a stored archive, which the worker unpacks in the job's own folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bundle: Option<String>,
    /// Name of the stored manifest, which lists the input files and says where the jobs write.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "list")]
    pub manifest: Option<String>,
    /// A dataset that the worker closes, instead of running a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closes: Option<String>,
    /// Further datasets that the worker closes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub also_closes: Vec<String>,
    /// Instead of running a command, the worker looks for new input files of the job's task, which have not
    /// changed for so many seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watches: Option<u32>,
    /// A dataset and a site. Instead of running a command, the worker has Rucio copy the dataset to the site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brings: Option<(String, String)>,
    /// The job is its task's build: once it has succeeded, the worker stores its folder.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub builds: bool,
    /// The worker unpacks the folder that the task's build has left, in place of the bundle.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub uses_build: bool,
    /// The job's inputs are outputs of other jobs, which [`Client::inputs`](crate::Client::inputs) names.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub reads_outputs: bool,
    /// The manifest names further outputs beside `{output}`.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub has_extra_outputs: bool,
    /// The folder and the name of a merge job's output. They are not in the manifest, which an extension replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merges_to: Option<(String, String)>,
    /// The seed of the task's first job. Each further job gets the next number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// The task is split by events: all of them, and the maximum for a job. With 0 for all, the manifest has each job's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub events: Option<(u64, u64)>,
    /// The worker fills in placeholders even without files, and heeds escapes and the braces of other languages.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub fills: bool,
    /// Stands for the command and the inputs with which the task was submitted. An output replaces only a file that a
    /// task with the same digest has written. `None`: it replaces any file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<u64>,
    /// Stands for the rest of what the results depend on, such as inherited variables and the contents of scripts and
    /// uploads. An output does not replace a file that is marked with another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<u64>,
    /// The task was changed after its submission, so a repeat of that submission does not replace its outputs.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_revised: bool,
    /// Outputs of earlier tasks that the worker deletes, instead of running a command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removes: Vec<Replaced>,
    /// Stands for the owner. An output does not replace a file that is marked with another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_digest: Option<u64>,
    /// Outputs replace other files too, except the task's inputs.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub overwrites: bool,
    /// The container image in which the command runs: a path on the worker, or an address such as `docker://debian`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The submitter's environment variables. They replace all of the worker's, except those that describe its machine.
    /// The command's own variables take precedence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited: Option<BTreeMap<String, String>>,
    /// The command's working directory contains placeholders.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub fills_cwd: bool,
    /// Further [inherited](Self::inherited) variables as JSON, compressed with gzip and encoded as Base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packed_variables: Option<String>,
    /// The submitter, whose umask applies to the job's files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<UnixAccount>,
    /// Soft resource limits, by the names that `prlimit` uses. `None` means unlimited.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<String, Option<u64>>,
    /// The script that the command runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script: Option<Script>,
    /// The script was written for an array of Slurm, so it gets its index as `SLURM_ARRAY_TASK_ID` too.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_slurm_array: bool,
}

/// The outputs in one directory that a task has made obsolete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replaced {
    /// The location of the directory.
    pub folder: String,
    /// The template of the outputs' names.
    pub name: String,
    /// Stand for the tasks that wrote them.
    pub authors: Vec<u64>,
    /// All such outputs are obsolete. Otherwise only those are that were made from an input of the job's task.
    pub is_whole: bool,
}

/// What a [`StagedCommand`] tells its worker to do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StagedKind<'a> {
    /// Run the command as part of the task's main work.
    Work,
    /// Run the command, and store the job's directory for the task's other jobs.
    Build,
    /// Run the command to merge the outputs of other jobs.
    Merge {
        /// The location of the merged output.
        folder: &'a str,
        /// Its name, which may contain placeholders.
        name: &'a str,
    },
    /// Close Rucio datasets.
    Close {
        /// The first dataset.
        dataset: &'a str,
        /// Any further datasets.
        others: &'a [String],
    },
    /// Delete [obsolete outputs](StagedCommand::removes). A job that closes datasets does that too.
    Remove(&'a [Replaced]),
    /// Look for new input files of the job's task.
    Watch {
        /// How long a file must have been unchanged, in seconds.
        unchanged_s: u32,
    },
    /// Have Rucio copy a dataset to a site.
    Transfer {
        /// The dataset to copy.
        dataset: &'a str,
        /// The storage system that receives it.
        site: &'a str,
    },
}

/// A job's body is not a command. Its submitter must correct it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadBody(String);

impl StagedCommand {
    /// The body type with which such a command is submitted. A worker that takes it heeds every field.
    pub const BODY_TYPE: &'static str = body_type::STAGED;

    /// What the worker does. If the fields name several kinds, those that run no command take precedence.
    pub fn kind(&self) -> StagedKind<'_> {
        match self {
            Self { closes: Some(dataset), also_closes, .. } => StagedKind::Close { dataset, others: also_closes },
            Self { removes, .. } if !removes.is_empty() => StagedKind::Remove(removes),
            Self { watches: Some(seconds), .. } => StagedKind::Watch { unchanged_s: *seconds },
            Self { brings: Some((dataset, site)), .. } => StagedKind::Transfer { dataset, site },
            Self { builds: true, .. } => StagedKind::Build,
            Self { merges_to: Some((folder, name)), .. } => StagedKind::Merge { folder, name },
            _ => StagedKind::Work,
        }
    }

    /// Replaces the [kind](Self::kind), and keeps everything else.
    #[must_use]
    pub fn with_kind(self, kind: StagedKind<'_>) -> Self {
        let also_closes = Vec::new();
        let work =
            Self { closes: None, also_closes, watches: None, brings: None, builds: false, merges_to: None, ..self };
        let work = Self { removes: Vec::new(), ..work };
        match kind {
            StagedKind::Work => work,
            StagedKind::Remove(replaced) => Self { removes: replaced.to_vec(), ..work },
            StagedKind::Build => Self { builds: true, ..work },
            StagedKind::Merge { folder, name } => Self { merges_to: Some((folder.into(), name.into())), ..work },
            StagedKind::Close { dataset, others } => {
                Self { closes: Some(dataset.into()), also_closes: others.to_vec(), ..work }
            }
            StagedKind::Watch { unchanged_s } => Self { watches: Some(unchanged_s), ..work },
            StagedKind::Transfer { dataset, site } => Self { brings: Some((dataset.into(), site.into())), ..work },
        }
    }

    /// Whether bodies of this type are commands with files.
    pub fn is_body_type(body_type: &str) -> bool {
        body_type == Self::BODY_TYPE || body_type::STORED_STAGED.contains(&body_type)
    }

    /// Encodes the command as a body.
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("strings and maps of strings are always JSON").into()
    }

    /// Decodes a body of these types, or that of a plain [`Command`], which has no files.
    ///
    /// # Errors
    /// [`BadBody`] if the body has another type, is malformed, or names no program.
    pub fn decode(body_type: &str, body: &[u8]) -> Result<Self, BadBody> {
        match body_type {
            Command::BODY_TYPE => Command::decode(body).map(Self::from).map_err(|error| BadBody(error.to_string())),
            _ if Self::is_body_type(body_type) => {
                let staged: Self = serde_json::from_slice(body).map_err(|error| {
                    BadBody(format!("cannot parse the job body as a command with input or output files: {error}"))
                })?;
                let runs_command =
                    matches!(staged.kind(), StagedKind::Work | StagedKind::Build | StagedKind::Merge { .. });
                match runs_command && staged.command.argv.first().is_none_or(String::is_empty) {
                    true => Err(BadBody("the job body does not specify a program".into())),
                    false => Ok(staged),
                }
            }
            other => Err(BadBody(format!("this worker can only run commands, not job bodies of type {other:?}"))),
        }
    }
}

impl From<Command> for StagedCommand {
    fn from(command: Command) -> Self {
        StagedCommand { command, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_of_every_stored_type_are_read_whole() {
        let stored = br#"{"argv":["true"],"cwd":"/run{index}","inherited":{"A":"1"},"fills_cwd":true}"#;
        for name in ["with files", "in steps", "with environment", "with attachments"] {
            assert_eq!(StagedCommand::decode(&format!("command {name}"), stored).unwrap().encode()[..], stored[..]);
        }
    }

    #[test]
    fn new_bodies_have_no_type_that_a_worker_of_0_5_leases() {
        let leased =
            ["with files", "in steps", "with environment", "with attachments"].map(|end| format!("command {end}"));
        for stored in leased.iter().map(String::as_str).chain(["python call"]) {
            assert!(![StagedCommand::BODY_TYPE, moso_proto::call::PYTHON].contains(&stored));
            assert!(body_type::PROCESSES.contains(&stored), "{stored}");
        }
    }

    #[test]
    fn each_kind_replaces_the_previous_one_and_survives_encoding() {
        let (mut body, others) = (StagedCommand::from(Command::new(["true"])), ["b".to_owned()]);
        for kind in [
            StagedKind::Close { dataset: "a", others: &others },
            StagedKind::Remove(&[Replaced::default()]),
            StagedKind::Watch { unchanged_s: 5 },
            StagedKind::Transfer { dataset: "a", site: "CERN" },
            StagedKind::Build,
            StagedKind::Merge { folder: "/out", name: "all" },
            StagedKind::Work,
        ] {
            body = body.with_kind(kind.clone());
            assert_eq!(StagedCommand::decode(StagedCommand::BODY_TYPE, &body.encode()).unwrap().kind(), kind);
        }
        assert_eq!(body.encode(), body.command.encode());
    }

    #[test]
    fn only_commands_are_decoded() {
        let command = Command::new(["true"]);
        assert_eq!(StagedCommand::decode(Command::BODY_TYPE, &command.encode()).unwrap(), command.into());
        for (body_type, body, why) in [
            ("panda", "{}", "not job bodies of type \"panda\""),
            (StagedCommand::BODY_TYPE, "[", "as a command with input or output files"),
            (StagedCommand::BODY_TYPE, r#"{"argv":[],"list":"x"}"#, "does not specify a program"),
        ] {
            assert!(StagedCommand::decode(body_type, body.as_bytes()).unwrap_err().to_string().contains(why), "{body}");
        }
    }
}
