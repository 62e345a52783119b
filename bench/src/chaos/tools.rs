//! The tools for faults that this machine has.

use crate::args::{Chaos, FaultKind};
use crate::cluster::clock::working_faketime;
use anyhow::{Result, bail};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const PTRACE_SCOPE: &str = "/proc/sys/kernel/yama/ptrace_scope";
/// Maximum time for a tool to end, or for a node to start with one. A tool that hangs counts as missing.
const TOOL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(10);

/// Whether each tool works, or why not.
#[derive(Clone, Debug)]
pub(super) struct Tools {
    pub strace: Result<(), String>,
    pub faketime: Result<PathBuf, String>,
    pub mount: Result<(), String>,
    /// Whether all links between nodes can be impaired, and whether a zone can be lost.
    pub links: Result<(), String>,
    pub zones: Result<(), String>,
    /// Whether a node can lose its data.
    pub spare: Result<(), String>,
    pub has_optional: bool,
}

pub(super) type Skipped = (FaultKind, String);

impl Tools {
    /// Tries the tools that the kinds of `args` need. `scratch`: a folder for a trial mount.
    pub async fn find(args: &Chaos, scratch: &Path, nodes: u32) -> Tools {
        let asked = |kind| args.kinds.is_empty() || args.kinds.contains(&kind);
        let untried = || "not selected with --kinds".to_owned();
        let links = match args.grow_to {
            Some(_) => Err("network faults cannot be combined with --grow-to".to_owned()),
            None if nodes < 2 => Err("a single node has no network links to disrupt".to_owned()),
            None => Ok(()),
        };
        let has_zones = args.zones.is_some_and(|zones| zones.min(nodes) >= 3);
        let zones = if has_zones {
            Ok(())
        } else {
            Err("this fault requires --zones 3 or more and at least 3 nodes".to_owned())
        };
        let has_spare = nodes >= 3 && args.zones.is_none() && args.grow_to.is_none();
        let spare = if has_spare {
            Ok(())
        } else {
            Err("this fault requires at least 3 nodes and cannot be combined with --zones or --grow-to".to_owned())
        };
        let mut tools = Tools {
            spare,
            has_optional: args.repairs,
            strace: Err(untried()),
            faketime: Err(untried()),
            mount: Err(untried()),
            links,
            zones,
        };
        if asked(FaultKind::SlowSync) || asked(FaultKind::SlowDisk) || asked(FaultKind::SyncError) {
            tools.strace = strace();
        }
        if asked(FaultKind::ClockJump) {
            tools.faketime = working_faketime(TOOL_TIMEOUT.min(args.bound)).await;
        }
        if asked(FaultKind::DiskFull) {
            tools.mount = may_mount(scratch);
        }
        tools
    }

    pub fn lacks(&self, kind: FaultKind) -> Option<String> {
        match kind {
            FaultKind::SlowSync | FaultKind::SlowDisk | FaultKind::SyncError => self.strace.clone().err(),
            FaultKind::ClockJump => self.faketime.as_ref().err().cloned(),
            FaultKind::DiskFull => self.mount.clone().err(),
            FaultKind::Partition
            | FaultKind::PartitionOneWay
            | FaultKind::PartitionLink
            | FaultKind::SlowLink
            | FaultKind::NarrowLink
            | FaultKind::ResetLinks => self.links.clone().err(),
            FaultKind::LoseZone => self.zones.clone().err(),
            FaultKind::Corrupt | FaultKind::StaleDisk | FaultKind::EmptyDisk | FaultKind::RemoveNode => {
                self.spare.clone().err()
            }
            _ => None,
        }
    }

    /// The kinds to use, and those left out with the reason. A kind that was named but cannot be made is an error.
    pub fn choose(&self, named: &[FaultKind]) -> Result<(Vec<FaultKind>, Vec<Skipped>)> {
        let asked = if named.is_empty() { FaultKind::all() } else { named };
        let (mut kinds, mut skipped) = (Vec::new(), Vec::new());
        for &kind in asked.iter().filter(|kind| self.has_optional || !kind.is_optional() || named.contains(kind)) {
            match self.lacks(kind) {
                None if !kinds.contains(&kind) => kinds.push(kind),
                None => {}
                Some(reason) if named.is_empty() => skipped.push((kind, reason)),
                Some(reason) => bail!("--kinds {kind} is not available: {reason}"),
            }
        }
        Ok((kinds, skipped))
    }
}

fn strace() -> Result<(), String> {
    let tried = quiet(Command::new("strace").args(["-qq", "-o", "/dev/null", "-e", "trace=none", "true"]));
    tried.map_err(|why| format!("strace is required: install the strace package ({why})"))?;
    // Without root only ancestors may attach, and strace is no ancestor of a node.
    let scope = std::fs::read_to_string(PTRACE_SCOPE).ok().and_then(|text| text.trim().parse::<u32>().ok());
    match scope.unwrap_or(0) {
        0 => Ok(()),
        1 if may_trace() => Ok(()),
        scope => {
            Err(format!("strace is not permitted to attach: {PTRACE_SCOPE} is {scope}; set it to 0, or run as root"))
        }
    }
}

/// Whether this process has CAP_SYS_PTRACE (bit 19) among its effective capabilities.
fn may_trace() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    line.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok()).is_some_and(|bits| bits & (1 << 19) != 0)
}

fn may_mount(scratch: &Path) -> Result<(), String> {
    let folder = scratch.join("mount");
    let tried = || -> Result<(), String> {
        std::fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        mount(&folder, 1)?;
        unmount(&folder)
    };
    let result = tried();
    let _ = std::fs::remove_dir(&folder);
    result.map_err(|why| format!("cannot mount a tmpfs (requires root): {why}"))
}

pub(super) fn mount(folder: &Path, mib: u64) -> Result<(), String> {
    let size = format!("size={mib}m");
    quiet(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "moso-chaos"]).arg(folder))
}

/// If a process still has files open there, the unmount completes when it ends.
pub(super) fn unmount(folder: &Path) -> Result<(), String> {
    let plain = quiet(Command::new("umount").arg(folder));
    plain.or_else(|_| quiet(Command::new("umount").arg("--lazy").arg(folder)))
}

/// Runs a program, and returns its error output if it fails.
fn quiet(command: &mut Command) -> Result<(), String> {
    run_within(command, TOOL_TIMEOUT)
}

fn run_within(command: &mut Command, timeout: Duration) -> Result<(), String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| format!("cannot start {name}: {error}"))?;
    let started = Instant::now();
    while matches!(child.try_wait(), Ok(None)) {
        if started.elapsed() > timeout {
            let _ = child.kill().and_then(|()| child.wait());
            return Err(format!("{name} did not exit within {timeout:?}"));
        }
        std::thread::sleep(POLL);
    }
    let output = child.wait_with_output().map_err(|error| format!("cannot read the output of {name}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(format!("{name} failed ({}): {}", output.status, said.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tools() -> Tools {
        let none = || "it is not here".to_owned();
        Tools {
            strace: Err(none()),
            faketime: Err(none()),
            mount: Ok(()),
            links: Ok(()),
            zones: Ok(()),
            spare: Ok(()),
            has_optional: true,
        }
    }

    #[test]
    fn a_tool_that_hangs_or_fails_is_an_error() {
        let hung = run_within(Command::new("sleep").arg("600"), POLL).unwrap_err();
        assert_eq!(hung, "sleep did not exit within 10ms");
        let failed = quiet(Command::new("sh").args(["-c", "echo not allowed >&2; exit 3"])).unwrap_err();
        assert!(failed.ends_with("not allowed"), "{failed}");
    }

    #[test]
    fn kinds_without_their_tool_are_left_out() {
        let (kinds, skipped) = tools().choose(&[]).unwrap();
        let names: Vec<_> = skipped.iter().map(|(kind, _)| *kind).collect();
        assert_eq!(names, [FaultKind::SlowSync, FaultKind::SlowDisk, FaultKind::SyncError, FaultKind::ClockJump]);
        assert_eq!(kinds.len() + skipped.len(), FaultKind::all().len());
        assert!(skipped.iter().all(|(_, reason)| reason == "it is not here"));
    }

    #[test]
    fn a_kind_that_was_named_is_an_error_without_its_tool() {
        let error = tools().choose(&[FaultKind::Stop, FaultKind::ClockJump]).unwrap_err().to_string();
        assert!(error.contains("clock-jump") && error.contains("it is not here"), "{error}");
        let (kinds, skipped) = tools().choose(&[FaultKind::Stop, FaultKind::DiskFull, FaultKind::Stop]).unwrap();
        assert_eq!((kinds, skipped.len()), (vec![FaultKind::Stop, FaultKind::DiskFull], 0));
        let alone = Tools { links: Err("a single node".to_owned()), ..tools() };
        assert!(alone.choose(&[FaultKind::Partition]).is_err());
    }
}
