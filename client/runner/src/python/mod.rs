//! Python interpreters that stay from one call to the next.

pub mod idle;
pub mod interpreter;
pub mod setup;

use crate::process::Process;
use moso_client::Command;
use moso_proto::call::python_tag;
use std::time::Duration;

const PROBE: &str =
    "import sys, cloudpickle; print('\\n%d.%d' % sys.version_info[:2], cloudpickle.__version__, sys.executable)";
/// The Python package pickles with this major version of cloudpickle. Older ones cannot read a script's functions.
const CLOUDPICKLE_MAJOR: u32 = 3;
/// A Python on a busy shared file system is slow to start.
const PROBE_TIME: Duration = Duration::from_secs(60);

/// A Python installation that can run calls, because it has the package cloudpickle.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Python {
    /// Such as `3.12`.
    pub version: String,
    /// The path of its program.
    pub program: String,
}

impl Python {
    /// Examines these programs. Without any, it takes those that will do of `python3` beside this program, where pip puts
    /// both, `python3` on the `PATH`, and the colon-separated programs in `MOSO_EXTRA_PYTHONS`.
    ///
    /// # Errors
    /// If one that is named does not do, or has the version of another.
    pub async fn find(named: &[String]) -> Result<Vec<Python>, String> {
        let beside = std::env::current_exe().map(|own| own.with_file_name("python3")).ok().filter(|path| path.exists());
        let usual = beside.map(|path| path.to_string_lossy().into_owned()).into_iter().chain(["python3".to_owned()]);
        let extra = std::env::var("MOSO_EXTRA_PYTHONS").unwrap_or_default();
        let extra: Vec<String> = extra.split_terminator(':').map(str::to_owned).collect();
        let mut found: Vec<Python> = Vec::new();
        for program in if named.is_empty() { usual.chain(extra).collect() } else { named.to_vec() } {
            let is_new = |python: Python| match found.iter().find(|other| other.version == python.version) {
                Some(other) => Err(format!(
                    "{program} is Python {}, the same version as {}: specify only one interpreter per version",
                    other.version, other.program
                )),
                None => Ok(python),
            };
            match Python::examine(&program).await.and_then(is_new) {
                Ok(python) => found.push(python),
                Err(why) if named.is_empty() => tracing::debug!("{why}"),
                Err(why) => return Err(why),
            }
        }
        Ok(found)
    }

    async fn examine(program: &str) -> Result<Python, String> {
        let command = Command::new([program, "-c", PROBE]);
        let ended = Process::new(&command).wall_time(PROBE_TIME).run(std::future::pending()).await;
        let ended = ended.map_err(|error| format!("cannot start {program}: {error}"))?;
        let output = String::from_utf8_lossy(&ended.output);
        // A warning on the standard error may be read after the answer.
        let warnings = String::from_utf8_lossy(&ended.stderr);
        let last = output.lines().rfind(|line| ended.exit_code != 0 || !warnings.contains(*line)).unwrap_or_default();
        let (0, &[version, cloudpickle, path]) = (ended.exit_code, &last.splitn(3, ' ').collect::<Vec<_>>()[..]) else {
            return Err(format!(
                "{program} cannot run function calls ({}: {last}): Python with the cloudpickle package is required",
                ended.exit()
            ));
        };
        let major = cloudpickle.split('.').next().and_then(|major| major.parse::<u32>().ok());
        if major.is_some_and(|major| major < CLOUDPICKLE_MAJOR) {
            tracing::warn!(
                "{path} has cloudpickle {cloudpickle}, so calls of functions that are defined in a script are left to \
                 other workers: install cloudpickle {CLOUDPICKLE_MAJOR}"
            );
        }
        Ok(Python { version: version.to_owned(), program: path.to_owned() })
    }

    /// What a worker with this Python offers.
    pub fn tag(&self) -> String {
        python_tag(&self.version)
    }
}
