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
        let programs = if named.is_empty() { usual.chain(extra).collect() } else { named.to_vec() };
        let (found, warnings) = Python::choose(&programs, !named.is_empty()).await?;
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        Ok(found)
    }

    /// Returns the first usable interpreter of each version, and the warnings about those.
    async fn choose(programs: &[String], are_named: bool) -> Result<(Vec<Python>, Vec<String>), String> {
        let (mut found, mut warnings) = (Vec::<Python>::new(), Vec::new());
        for program in programs {
            let is_new =
                |(python, warning): (Python, _)| match found.iter().find(|other| other.version == python.version) {
                    Some(other) => Err(format!(
                        "{program} is Python {}, the same version as {}: specify only one interpreter per version",
                        other.version, other.program
                    )),
                    None => Ok((python, warning)),
                };
            match Python::examine(program).await.and_then(is_new) {
                Ok((python, warning)) => {
                    found.push(python);
                    warnings.extend(warning);
                }
                Err(why) if are_named => return Err(why),
                Err(why) => tracing::debug!("{why}"),
            }
        }
        Ok((found, warnings))
    }

    /// Also returns a warning if the interpreter cannot run all calls.
    async fn examine(program: &str) -> Result<(Python, Option<String>), String> {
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
        let warning = major.is_some_and(|major| major < CLOUDPICKLE_MAJOR).then(|| {
            format!(
                "{path} has cloudpickle {cloudpickle}, so calls from Python {version} of functions that are defined in a \
                 script are left to other workers: install cloudpickle {CLOUDPICKLE_MAJOR}"
            )
        });
        Ok((Python { version: version.to_owned(), program: path.to_owned() }, warning))
    }

    /// What a worker with this Python offers.
    pub fn tag(&self) -> String {
        python_tag(&self.version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    #[tokio::test]
    async fn an_old_cloudpickle_matters_only_in_an_interpreter_that_is_used() {
        let directory = tempfile::tempdir().unwrap();
        let mut programs = ["3.1", "2.2"].map(|cloudpickle| {
            let path = directory.path().join(cloudpickle);
            fs::write(&path, format!("#!/bin/sh\necho 3.12 {cloudpickle} $0")).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
            path.display().to_string()
        });
        for expected in [0, 1] {
            let (found, warnings) = Python::choose(&programs, false).await.unwrap();
            assert_eq!((found.len(), &found[0].program, warnings.len()), (1, &programs[0], expected));
            programs.reverse();
        }
    }
}
