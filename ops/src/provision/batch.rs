//! What all batch systems have in common.

use crate::format::text;
use moso_proto::v1::Resources;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;

/// How long a command of a batch system may take.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum length of a batch system's words in a message, characters.
const WORDS_MAX: usize = 400;
/// They name the provisioner's own cluster and credentials, and a batch system would copy them to the worker.
const CONNECTION: [&str; 8] =
    ["MOSO_CA", "MOSO_CERT", "MOSO_CONNECT", "MOSO_CONTEXT", "MOSO_KEY", "MOSO_TOKEN", "MOSO_TOKEN_FILE", "MOSO_VIA"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Waiting,
    Running,
    /// It waits for a person.
    Held,
    /// Its processes are being ended.
    Ending,
    Ended,
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchJob {
    /// If there are several clusters, with `;` and the name of its own.
    pub id: String,
    pub state: State,
    /// Why it is in this state, in the batch system's words.
    pub reason: String,
}

impl BatchJob {
    /// The id as the job itself knows it.
    pub fn number(&self) -> &str {
        self.id.split(';').next().unwrap_or_default()
    }
}

/// The batch job in which a worker runs.
#[derive(Clone, Debug, Default)]
pub struct Request {
    pub name: String,
    /// 0: as the batch system chooses.
    pub resources: Resources,
    pub gpus: u32,
    pub time_s: u32,
    /// Has the credentials, and gets the logs.
    pub folder: PathBuf,
    /// This program, and where the workers' machines have it if the user has said so.
    pub own_program: PathBuf,
    pub program: Option<String>,
    /// The worker's arguments, and its options that name a file in the folder.
    pub arguments: Vec<String>,
    pub files: Vec<(&'static str, &'static str)>,
    /// The Python interpreters found here. They are not passed as `--python`, which fails on a machine that lacks them.
    pub pythons: Vec<String>,
    /// Lines of shell that come before the worker.
    pub setup: Vec<String>,
    /// The user's words for the batch system, and the names of the provisioner's own that are left out.
    pub extra: Vec<String>,
    pub omit: Vec<String>,
}

impl Request {
    /// The end of a script. The worker replaces the shell, so that signals reach it. `folder`: where it finds the files.
    pub fn commands(&self, program: &str, folder: &str) -> String {
        let files = self.files.iter().flat_map(|(option, file)| [(*option).to_owned(), format!("{folder}/{file}")]);
        let words: Vec<String> = self.arguments.iter().cloned().chain(files).map(|word| text::quoted(&word)).collect();
        let pythons = (!self.pythons.is_empty())
            .then(|| format!("export MOSO_EXTRA_PYTHONS={}", text::quoted(&self.pythons.join(":"))));
        let setup: String = pythons.iter().chain(&self.setup).map(|line| format!("{line}\n")).collect();
        format!("set -e\n{setup}exec {program} worker {}\n", words.join(" "))
    }

    /// Refuses to leave out what is not among these names.
    pub fn check_omitted(&self, names: &[&str]) -> Result<(), String> {
        match self.omit.iter().find(|name| !names.contains(&name.as_str())) {
            Some(name) => Err(format!("--omit {name}: only these options can be omitted: {}", names.join(", "))),
            None => Ok(()),
        }
    }
}

/// A command of a batch system.
#[derive(Debug, Default, PartialEq)]
pub struct Call {
    pub argv: Vec<String>,
    pub input: String,
}

/// How to talk to a batch system. It only makes commands and reads their output.
pub trait BatchSystem: Send + Sync {
    fn name(&self) -> &'static str;
    /// A script that must be in the folder, with its name.
    fn script_file(&self) -> Option<(&'static str, String)> {
        None
    }
    /// Whether its commands must not inherit this variable.
    fn hides(&self, _variable: &str) -> bool {
        false
    }
    fn submit(&self) -> Call;
    /// The id in what `submit` has printed.
    fn read_id(&self, output: &str) -> Option<String>;
    /// Lists the caller's batch jobs that have the request's name.
    fn list(&self) -> Call;
    /// `None`: this is no such list.
    fn read_list(&self, output: &str) -> Option<Vec<BatchJob>>;
    /// Cancels these batch jobs, unless they have started.
    fn cancel(&self, ids: &[String]) -> Vec<Call>;
    /// What a person types to end all of them.
    fn cancel_all(&self) -> String;
}

impl Call {
    pub fn new(argv: impl IntoIterator<Item = impl Into<String>>) -> Call {
        Call { argv: argv.into_iter().map(Into::into).collect(), input: String::new() }
    }

    /// As a person would type it.
    pub fn line(&self) -> String {
        self.argv.iter().map(|word| text::quoted(word)).collect::<Vec<_>>().join(" ")
    }

    /// Returns what the command prints, or why it has failed.
    pub async fn run(&self, system: &dyn BatchSystem) -> Result<String, CallError> {
        let program = &self.argv[0];
        let mut command = tokio::process::Command::new(program);
        // Ctrl-C must not reach a submission that is under way.
        command.args(&self.argv[1..]).kill_on_drop(true).process_group(0);
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| CONNECTION.contains(&name) || system.hides(name)) {
                command.env_remove(name);
            }
        }
        let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = started.map_err(|error| CallError::Start(format!("cannot start {program}: {error}")))?;
        let input = child.stdin.take().map(async |mut input| input.write_all(self.input.as_bytes()).await);
        // A command that refuses its options does not read its input, and says why itself.
        let both = async { tokio::join!(futures::future::OptionFuture::from(input), child.wait_with_output()).1 };
        let output = tokio::time::timeout(TIMEOUT, both).await;
        let output =
            output.map_err(|_| CallError::Failed(format!("{program} timed out after {} s", TIMEOUT.as_secs())))?;
        let output = output.map_err(|error| CallError::Failed(format!("cannot read from {program}: {error}")))?;
        let [printed, errors] =
            [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        if output.status.success() {
            return Ok(printed);
        }
        let text = [errors, printed].iter().map(|text| words(text)).find(|text| !text.is_empty());
        Err(CallError::Failed(text.unwrap_or_else(|| format!("{program} failed with {}", output.status))))
    }
}

/// Why a command of the batch system gave no answer.
#[derive(Debug)]
pub enum CallError {
    /// Its program cannot be started.
    Start(String),
    Failed(String),
}

impl From<CallError> for String {
    fn from((CallError::Start(words) | CallError::Failed(words)): CallError) -> String {
        words
    }
}

/// A program's output on one short line.
pub fn words(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(WORDS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provision::slurm::Slurm;

    #[tokio::test(start_paused = true)]
    async fn a_command_that_hangs_is_ended() {
        let answer = Call::new(["sleep", "600"]).run(&Slurm::new(Request::default()).unwrap()).await;
        assert_eq!(String::from(answer.unwrap_err()), "sleep timed out after 60 s");
    }
}
