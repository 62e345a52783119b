//! Explains why a command could not be started. The system gives the same error for a missing program, a missing
//! interpreter and a missing working directory.

use crate::shortage::cannot_start;
use moso_client::{Command, JobOutcome};
use rustix::io::Errno;
use std::io::{self, ErrorKind};
use std::path::Path;

/// The outcome of a job whose command could not be started.
pub fn outcome(command: &Command, error: &io::Error) -> JobOutcome {
    let directory = command.cwd.as_ref().map(|directory| format!(" in {directory}")).unwrap_or_default();
    let explained = explain(command, error).map(io::Error::other);
    cannot_start(&format!("{}{directory}", command.argv[0]), explained.as_ref().unwrap_or(error))
}

fn explain(command: &Command, error: &io::Error) -> Option<String> {
    let errno = Errno::from_io_error(error)?;
    let (program, directory) = (&command.argv[0], Path::new(command.cwd.as_deref().unwrap_or(".")));
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    // The dot makes the call require permission to enter the directory.
    let unusable = directory.join(".").metadata().err().map(|error| error.kind());
    let is_path = program.contains('/');
    Some(match errno {
        Errno::NOENT | Errno::NOTDIR if unusable.is_some() => format!(
            "the working directory does not exist on {host}: use a directory on a shared file system, or upload your \
             files with --send"
        ),
        Errno::ACCESS if unusable == Some(ErrorKind::PermissionDenied) => format!(
            "{} may not enter the working directory: change its permissions, or upload \
             your files with --send",
            crate::process::account::described()
        ),
        Errno::NOENT if !is_path && command.env.contains_key("PATH") => {
            format!("{error}: it is not in the job's PATH on {host}")
        }
        Errno::NOENT if !is_path => format!("{error}: it is not in the worker's PATH; submit with --here to use yours"),
        Errno::NOENT if directory.join(program).is_file() => {
            format!("its interpreter does not exist on {host}: check its #! line, also for Windows line endings")
        }
        Errno::NOENT if command.cwd.is_none() && !program.starts_with('/') => {
            format!("{error}: the job ran in the worker's directory; submit with --here or --send")
        }
        Errno::NOEXEC => format!("{error}: if it is a script, start it with a line such as #!/bin/sh"),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::Process;

    #[tokio::test]
    async fn a_missing_directory_is_told_from_a_missing_program() {
        for (program, cwd, expected) in [
            ("true", Some("/no/such/directory"), "in /no/such/directory: the working directory does not exist on"),
            ("no-such-program", Some("/"), "not in the worker's PATH"),
            ("./no-such-program", None, "--here or --send"),
        ] {
            let command = Command { cwd: cwd.map(str::to_owned), ..Command::new([program]) };
            let error = Process::new(&command).run(std::future::pending()).await.unwrap_err();
            let text = outcome(&command, &error).result().errors[0].text.clone();
            assert!(text.contains(expected), "{text}");
        }
    }
}
