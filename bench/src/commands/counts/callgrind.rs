//! Runs nodes under Valgrind's callgrind, and reads what it has counted.

use anyhow::{Context, Result, ensure};
use moso_local::Hooks;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// The functions of jemalloc, which Rust calls, and of the C library, which RocksDB calls.
const ALLOCATORS: [&str; 8] =
    ["_rjem_malloc", "_rjem_mallocx", "_rjem_calloc", "_rjem_realloc", "_rjem_rallocx", "malloc", "calloc", "realloc"];

#[derive(Debug)]
pub struct Callgrind {
    pub folder: PathBuf,
}

impl Hooks for Callgrind {
    fn runner(&self, node: u32) -> Vec<String> {
        let file = format!("--callgrind-out-file={}", self.folder.join(format!("node-{node}")).display());
        let options = ["--tool=callgrind", "--collect-systime=yes", "--compress-strings=no", "--fair-sched=yes"];
        ["valgrind"].into_iter().chain(options).map(str::to_owned).chain([file]).collect()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counted {
    pub instructions: u64,
    pub system_calls: u64,
    pub allocations: u64,
}

/// Has a node write what it has counted since the last time.
pub async fn dump(pid: u32) -> Result<()> {
    let vgdb = Command::new("vgdb").arg(format!("--pid={pid}")).arg("dump").output().await;
    let vgdb = vgdb.context("cannot run vgdb: install the valgrind package")?;
    ensure!(vgdb.status.success(), "vgdb failed: {}", String::from_utf8_lossy(&vgdb.stderr).trim());
    Ok(())
}

/// Reads a node's dump; they are numbered from 1.
pub fn read(folder: &Path, node: u32, dump: usize) -> Result<Counted> {
    let path = folder.join(format!("node-{node}.{dump}"));
    let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    parse(&text).with_context(|| format!("{} does not contain instruction and system call totals", path.display()))
}

fn parse(text: &str) -> Option<Counted> {
    let words = |prefix: &str| text.lines().find_map(|line| line.strip_prefix(prefix)).map(str::split_whitespace);
    let total = |event: &str| words("totals:")?.nth(words("events:")?.position(|name| name == event)?)?.parse().ok();
    let (mut caller, mut callee, mut allocations, mut clock_reads) = ("", "", 0, 0);
    let count = |value: &str| value.split_whitespace().next()?.parse::<u64>().ok();
    for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
        match key {
            "fn" => caller = value,
            "cfn" => callee = value,
            "calls" if ALLOCATORS.contains(&callee) && !ALLOCATORS.contains(&caller) => allocations += count(value)?,
            // Only under Valgrind is that a system call.
            "calls" if callee.starts_with("clock_gettime") => clock_reads += count(value)?,
            _ => {}
        }
    }
    Some(Counted {
        instructions: total("Ir")?,
        system_calls: total("sysCount")?.saturating_sub(clock_reads),
        allocations,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_allocation_counts_once() {
        let text = "events: Ir sysCount sysTime\nfn=push\n3 9\ncfn=realloc\ncalls=4 0\n3 80\ncfn=free\ncalls=2 0\n3 8\n\
                    fn=realloc\ncfn=malloc\ncalls=4 0\n0 60\nfn=new\ncfn=_rjem_malloc\ncalls=1 0\n0 20\n\
                    cfn=clock_gettime@@GLIBC_2.17\ncalls=2 0\n0 8 2\ntotals: 900 9 1\n";
        assert_eq!(parse(text), Some(Counted { instructions: 900, system_calls: 7, allocations: 5 }));
        assert_eq!(parse("events: Ir\ntotals: 900\n"), None);
    }
}
