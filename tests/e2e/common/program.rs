//! Programs of this build, started as users start them.

use super::DEADLINE;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

pub fn program(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("a running program has a path");
    let folder = test.ancestors().nth(5).expect("test programs are in target/PROFILE/build/PACKAGE/HASH/out");
    let path = folder.join(name);
    assert!(path.exists(), "{} is missing: build it with `cargo build --workspace --bins --examples`", path.display());
    path
}

/// The root of the repository.
pub fn checkout() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// The path of something that the test has declared as a need.
pub async fn installed(need: &str) -> PathBuf {
    // Without this check, a missing declaration would only show on a machine that lacks the thing.
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    let declared = test.split_once("__needs_").map_or("", |(_, needs)| needs);
    assert!(!test.contains("::") || declared.split('_').any(|word| word == need), "{test} lacks #[needs({need})]");
    let script = Program::start(Command::new(checkout().join("tests/suite/need")).arg(need));
    let run = script.end_within(4 * DEADLINE).await;
    assert_eq!(run.code, Some(0), "run `tests/suite/need {need}` first: {}", run.stderr);
    run.stdout.trim_end().into()
}

/// Starts an OpenID Connect provider, whose first line is its address.
pub async fn oidc_provider() -> Program {
    // Node.js looks for a file's packages beside it, but for those of `--eval` in the working directory.
    let arguments = ["--input-type=module", "--eval", include_str!("../oidc.mjs")];
    Program::start(Command::new("node").args(arguments).current_dir(installed("oidc").await))
}

#[derive(Debug)]
pub struct Run {
    /// `None`: killed by a signal.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Run {
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        assert_eq!(self.code, Some(0), "{self:?}");
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("no JSON ({error}): {self:?}"))
    }

    /// Fails unless the program failed with an error that has all these words.
    #[track_caller]
    pub fn refused(&self, words: &[&str]) {
        assert!(self.code.is_some_and(|code| code != 0) && !self.stderr.contains("panicked"), "{self:?}");
        for word in words {
            assert!(self.stderr.contains(word), "the error does not mention {word:?}: {self:?}");
        }
    }
}

/// A running program, killed when dropped.
pub struct Program(Child);

impl Program {
    /// Starts a program without the variables that moso reads from its environment.
    pub fn start(command: &mut Command) -> Program {
        let child = command
            .env_remove("MOSO_CONNECT")
            .env_remove("MOSO_LOG")
            // No test may ask a cloud for the credentials of the machine or container that it runs on.
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env_remove("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
            .env_remove("AWS_CONTAINER_CREDENTIALS_FULL_URI")
            .env_remove("AWS_WEB_IDENTITY_TOKEN_FILE")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn();
        Program(child.unwrap())
    }

    pub fn pid(&self) -> i32 {
        self.0.id().expect("nobody has waited for it") as i32
    }

    pub fn signal(&self, signal: nix::sys::signal::Signal) {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(self.pid()), signal).unwrap();
    }

    /// The first line that the program prints.
    pub async fn line(&mut self) -> String {
        let stdout = self.0.stdout.as_mut().expect("the output is piped");
        let mut line = Vec::new();
        while line.last() != Some(&b'\n') {
            let byte = tokio::time::timeout(DEADLINE, stdout.read_u8()).await.expect("the program says something");
            let Ok(byte) = byte else {
                let mut stderr = String::new();
                let rest = self.0.stderr.as_mut().expect("errors are piped").read_to_string(&mut stderr);
                let _ = tokio::time::timeout(DEADLINE, rest).await;
                panic!("the program ended before a whole line ({:?}): {stderr}", self.0.try_wait());
            };
            line.push(byte);
        }
        String::from_utf8(line).unwrap()
    }

    pub async fn end(self) -> Run {
        self.end_within(DEADLINE).await
    }

    pub async fn end_within(self, deadline: std::time::Duration) -> Run {
        let output = tokio::time::timeout(deadline, self.0.wait_with_output()).await;
        let output = output.expect("the program ends in time").unwrap();
        Run {
            code: output.status.code(),
            stdout: String::from_utf8(output.stdout).expect("output is text"),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

pub async fn run(command: &mut Command) -> Run {
    Program::start(command).end().await
}
