//! The limit of open files. Every connection, table and log file needs one.

use crate::config::Config;
use moso_store::{SharedOptions, folders};
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::time::Duration;

/// Files of a node without replicas and clients: ports, threads, other nodes, and the first files of the log.
const OF_NODE: u64 = 32;
/// Files that a replica holds open from its start.
const OF_EMPTY_REPLICA: u64 = 11;
/// Files of a long log, and of snapshots and uploads in transit.
const SPARE: u64 = 256;
/// Maximum file descriptors reserved at startup. Their table takes 128 KiB of kernel memory.
const RESERVED_MAX: u64 = 16_384;
/// How often open files are counted.
const COUNT_EVERY: Duration = Duration::from_secs(2);
const ADVICE: &str =
    "raise it with LimitNOFILE= in the node's systemd unit, `ulimit -Hn`, or a container's --ulimit nofile=";

/// How many open files a node needs.
pub struct Need {
    replicas: u64,
    /// With fewer, it cannot run.
    least: u64,
    /// With all tables open and all connections in use.
    most: u64,
}

impl Need {
    pub fn of(config: &Config) -> Need {
        let replicas = replicas(config);
        let connections = (config.api_connections + config.http_connections) as u64;
        let least = OF_NODE + replicas * OF_EMPTY_REPLICA;
        let tables = replicas * SharedOptions::default().open_files as u64;
        Need { replicas, least, most: least + tables + connections + SPARE }
    }

    /// Why the node cannot run with this limit.
    pub fn refusal(&self, limit: u64) -> Option<String> {
        let Need { replicas, least, most } = self;
        (limit < *least).then(|| {
            format!(
                "the limit on open files is {limit}, but {replicas} replicas need {least} to start, and up to {most} \
                 under load: {ADVICE}"
            )
        })
    }

    /// Grows the kernel's table of file descriptors in one step. Once a process has several threads, each doubling of
    /// that table blocks those that open files for milliseconds.
    pub fn reserve(&self, limit: u64) {
        let highest = self.most.min(limit).min(RESERVED_MAX) as i32 - 1;
        // If this fails, the table still grows on demand.
        let _ = fcntl(std::io::stderr(), FcntlArg::F_DUPFD_CLOEXEC(highest)).and_then(nix::unistd::close);
    }

    /// Why the node may run out of files later.
    pub fn warning(&self, limit: u64) -> Option<String> {
        let Need { replicas, most, .. } = self;
        (limit < *most).then(|| {
            format!(
                "the limit on open files is {limit}, but {replicas} replicas and api_connections may need {most}, and \
                 the node exits if it reaches the limit: {ADVICE}"
            )
        })
    }
}

/// The replicas in the data folder, or else this node's part of a new cluster. The meta group has one on every node.
fn replicas(config: &Config) -> u64 {
    let entries = std::fs::read_dir(folders::shards_dir(&config.data)).into_iter().flatten().flatten();
    let shard = |name: &str| name.split_once('-')?.0.parse::<u16>().ok();
    let shards: std::collections::BTreeSet<u16> =
        entries.filter_map(|entry| shard(entry.file_name().to_str()?)).collect();
    match shards.len() {
        0 if config.join => 1,
        0 => 1 + u64::from(config.shards) * u64::from(config.replicas) / config.members.len().max(1) as u64,
        found => found as u64,
    }
}

/// The highest limit that this process can set for itself.
pub fn hard_limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(_, hard)| hard)
}

fn limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft)
}

/// Raises the limit as far as the system allows. Returns it.
pub fn raise_limit() -> u64 {
    let hard = hard_limit();
    if limit() < hard
        && let Err(error) = setrlimit(Resource::RLIMIT_NOFILE, hard, hard)
    {
        tracing::warn!(%error, hard, "cannot raise the limit on open files");
    }
    limit()
}

/// The number of open files; `None`: the system does not tell.
fn count() -> Option<u64> {
    const OPEN: &str = "/proc/self/fd";
    // Since Linux 6.2 the folder's size is that number. Listing it takes milliseconds, and a file.
    match std::fs::metadata(OPEN).ok()?.len() {
        0 => match std::fs::read_dir(OPEN) {
            Ok(files) => Some(files.count() as u64 - 1),
            Err(error) => (error.raw_os_error() == Some(nix::libc::EMFILE)).then(limit),
        },
        open => Some(open),
    }
}

/// Keeps the metrics up to date, and logs when files run short. Never completes.
pub async fn watch() {
    let mut is_short = false;
    loop {
        if let Ok(Some(open)) = tokio::task::spawn_blocking(count).await {
            let limit = limit();
            metrics::gauge!("moso_open_files").set(open as f64);
            metrics::gauge!("moso_open_files_limit").set(limit as f64);
            // Two thresholds, so that the log is not flooded.
            let was_short = is_short;
            is_short = open >= limit - limit / if was_short { 5 } else { 10 };
            match (was_short, is_short) {
                (false, true) => tracing::error!(open, limit, "the limit on open files is nearly reached: {ADVICE}"),
                (true, false) => {
                    tracing::info!(open, limit, "the number of open files is safely below the limit again")
                }
                _ => {}
            }
        }
        tokio::time::sleep(COUNT_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_even_if_the_limit_is_below_the_need() {
        Need { replicas: 64, least: 500, most: u64::MAX }.reserve(1_000);
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")).unwrap();
        assert!(size.trim().parse::<u64>().unwrap() >= 1_000, "{size}");
    }
}
