//! Turns on job isolation for the workers of a new cluster, on those machines where it works.

use super::etc;
use anyhow::{Context as _, Result};
use nix::unistd::User;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

/// `moso cluster init` writes this line. The workers of clusters that were created without it are left as they are.
const WANTED: &str = "MOSO_ISOLATE_IF_POSSIBLE=true";
const SETTING: &str = "MOSO_ISOLATE=";

/// Tests this machine and adds the result to the worker's settings, unless they contain a decision already. The result
/// is stored so that a worker never stops isolating by itself. Returns a message for the operator.
pub fn decide(settings: &Path, account: &User) -> Result<Option<String>> {
    let text = moso_proto::text::read(settings).with_context(|| format!("cannot read {}", settings.display()))?;
    if !is_undecided(&text) {
        return Ok(None);
    }
    let mut check = Command::new("/proc/self/exe");
    check.args(["worker", "--check-isolation"]).current_dir("/").uid(account.uid.as_raw()).gid(account.gid.as_raw());
    check.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin");
    let checked = check.output().context("cannot test whether this machine can isolate jobs")?;
    let text = format!("{}\n{SETTING}{}\n", text.trim_end(), checked.status.success());
    etc::write(&settings.canonicalize()?, &text, 0o640, Some(account.gid.as_raw()))?;
    let (settings, why) = (settings.display(), String::from_utf8_lossy(&checked.stderr));
    Ok(Some(match checked.status.success() {
        true => format!("jobs are isolated: to share directories, add --bind to MOSO_WORKER_OPTIONS in {settings}"),
        false => format!(
            "{}\njobs are not isolated until you fix this and set {SETTING}true in {settings}",
            why.trim().trim_start_matches("moso: ")
        ),
    }))
}

fn is_undecided(settings: &str) -> bool {
    let lines = || settings.lines().map(str::trim);
    lines().any(|line| line == WANTED) && !lines().any(|line| line.starts_with(SETTING))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_cluster_and_an_earlier_decision_are_left_alone() {
        assert!(is_undecided(&format!("MOSO_WORKER_OPTIONS=\n{WANTED}\n")));
        assert!(!is_undecided("MOSO_WORKER_OPTIONS=\n"));
        assert!(!is_undecided(&format!("{WANTED}\nMOSO_ISOLATE=false\n")));
    }
}
