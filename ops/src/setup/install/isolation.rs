//! Makes sure that a worker can isolate its jobs, unless the operator has chosen otherwise.

use crate::setup::files::Service;
use anyhow::{Context as _, Result, bail};
use nix::unistd::User;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

const CONSENT: &str = "MOSO_NO_ISOLATE=true";
/// The user and group ID of `nobody`, who stands in for an account that does not exist yet.
const NOBODY: u32 = 65_534;

/// The worker's `settings` as they are to be installed. `MOSO_ISOLATE=false` is no consent, and would only mislead.
pub fn settle(settings: &str, no_isolate: bool) -> String {
    let is_void = |line: &str| match line.trim().split_once('=') {
        Some(("MOSO_ISOLATE", value)) => no_isolate || value == "false",
        Some(("MOSO_NO_ISOLATE", _)) => no_isolate && line != CONSENT,
        _ => false,
    };
    let mut text: String = settings.split_inclusive('\n').filter(|line| !is_void(line.trim_end())).collect();
    if no_isolate && !text.lines().any(|line| line == CONSENT) {
        text = format!("{}\n{CONSENT}\n", text.trim_end());
    }
    text
}

/// Fails if a worker with these settings would refuse to start on this machine. Returns a message for the operator.
pub fn check(settings: &str) -> Result<&'static str> {
    let value = |name: &str| {
        let value = settings.lines().rev().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_default().trim_matches(['"', '\''])
    };
    let has_option = |name| value("MOSO_WORKER_OPTIONS").split([' ', '=']).any(|word| word == name);
    let wants_sandbox =
        ["--isolate", "--bind", "--pass-env"].into_iter().any(has_option) || value("MOSO_ISOLATE") == "true";
    if value("MOSO_NO_ISOLATE") == "true" || has_option("--no-isolate") {
        if wants_sandbox {
            bail!(
                "the worker would not start, because --no-isolate (MOSO_NO_ISOLATE) cannot be combined with --isolate \
                 (MOSO_ISOLATE), --bind or --pass-env: remove one of them from worker.env. Nothing was changed"
            );
        }
        return Ok("jobs are not isolated: they can read each other's files and the worker's token");
    }
    if has_option("--owner") && !wants_sandbox {
        return Ok("the worker runs the jobs of one user, and starts only with that user's own token");
    }
    let account = User::from_name(Service::Worker.account().0)?;
    let (user, group) = account.map_or((NOBODY, NOBODY), |account| (account.uid.as_raw(), account.gid.as_raw()));
    let mut check = Command::new("/proc/self/exe");
    check.args(["worker", "--check-isolation"]).current_dir("/").uid(user).gid(group);
    check.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin");
    let checked = check.output().context("cannot test whether this machine can isolate jobs")?;
    if !checked.status.success() {
        bail!(
            "{}\n\nWithout isolation, a job can read other users' jobs and the worker's token, so nothing was changed. \
             Choose one:\n\n  \
             - Install bubblewrap and allow user namespaces on this machine, then repeat the command.\n  \
             - Serve one user: install that user's own token as worker.token, and add --owner USER to \
             MOSO_WORKER_OPTIONS in worker.env.\n  \
             - If all users of its queues trust each other, repeat the command with --no-isolate.\n",
            String::from_utf8_lossy(&checked.stderr).trim().trim_start_matches("moso: ")
        );
    }
    Ok("jobs are isolated: to share directories, add --bind to MOSO_WORKER_OPTIONS in worker.env")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_operator_turns_isolation_off() {
        for (settings, no_isolate, settled) in [
            ("A=1\nMOSO_ISOLATE=false\n", false, "A=1\n"),
            ("A=1\nMOSO_ISOLATE=true", false, "A=1\nMOSO_ISOLATE=true"),
            ("MOSO_NO_ISOLATE=false\nA=1\nMOSO_ISOLATE=true\n", true, "A=1\nMOSO_NO_ISOLATE=true\n"),
            ("MOSO_NO_ISOLATE=true\nA=1\n", true, "MOSO_NO_ISOLATE=true\nA=1\n"),
        ] {
            assert_eq!(settle(settings, no_isolate), settled);
        }
        for consent in ["MOSO_NO_ISOLATE=true", "MOSO_WORKER_OPTIONS=\"--slots 2 --no-isolate\""] {
            assert!(check(consent).unwrap().contains("not isolated"));
        }
    }

    #[test]
    fn settings_that_both_ask_for_and_forgo_isolation_are_refused() {
        let with_bind = settle("MOSO_WORKER_OPTIONS=--bind /data\n", true);
        for settings in [&*with_bind, "MOSO_ISOLATE=true\nMOSO_WORKER_OPTIONS=--no-isolate"] {
            assert!(check(settings).unwrap_err().to_string().contains("cannot be combined"), "{settings}");
        }
    }
}
