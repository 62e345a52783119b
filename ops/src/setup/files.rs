//! The files for one machine: what a node, a worker or the pages need in `/etc/moso`.

use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use std::path::Path;

/// Maximum size of a file, bytes: the most that a node reads.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Where they are installed.
pub const ETC: &str = "/etc/moso";
pub const WORKER_TOKEN: &str = "worker.token";

/// What a machine does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    Node,
    Worker,
    Web,
}

impl Service {
    /// The file that configures it.
    pub fn config(self) -> &'static str {
        match self {
            Service::Node => "node.toml",
            Service::Worker => "worker.env",
            Service::Web => "web.env",
        }
    }

    /// Its account and that account's home. Each has its own, so that jobs cannot read a node's keys.
    pub fn account(self) -> (&'static str, &'static str) {
        match self {
            Service::Node => ("moso", "/var/lib/moso"),
            Service::Worker => ("moso-worker", "/var/lib/moso-worker"),
            Service::Web => ("moso-web", "/nonexistent"),
        }
    }

    /// Name and text of its systemd unit.
    pub fn unit(self) -> (&'static str, &'static str) {
        macro_rules! unit {
            ($name:literal) => {
                ($name, include_str!(concat!("../../packaging/systemd/", $name)))
            };
        }
        match self {
            Service::Node => unit!("moso-node.service"),
            Service::Worker => unit!("moso-worker@.service"),
            Service::Web => unit!("moso-web.service"),
        }
    }
}

/// Texts by the names of their files.
#[derive(Debug)]
pub struct Files {
    pub service: Service,
    pub texts: BTreeMap<String, String>,
}

impl Files {
    /// Reads a folder, with the files that the operator has added.
    pub fn read(folder: &Path) -> Result<Files> {
        let mut texts = BTreeMap::new();
        for entry in std::fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            // What editors and file managers leave behind.
            if name.starts_with(['.', '#']) || name.ends_with('~') {
                continue;
            }
            let size = path.metadata().with_context(|| format!("cannot read {}", path.display()))?.len();
            if !path.is_file() || size > FILE_BYTES_MAX {
                bail!("{} is not a regular file, or is larger than {FILE_BYTES_MAX} bytes: {NAME_ONE}", path.display());
            }
            let text = moso_fs::text::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            texts.insert(name, text);
        }
        Files::new(texts).with_context(|| folder.display().to_string())
    }

    pub fn new(texts: BTreeMap<String, String>) -> Result<Files> {
        if let Some(name) = texts.keys().find(|name| name.is_empty() || name.contains('/') || name.starts_with('.')) {
            bail!("{name:?} is not a valid file name");
        }
        if let Some(key) = ["ca.key", "token.key"].iter().find(|key| texts.contains_key(**key)) {
            bail!("the directory contains the CA's {key}, which must not be copied to other machines: {NAME_ONE}");
        }
        let all = [Service::Node, Service::Worker, Service::Web];
        match all.into_iter().filter(|service| texts.contains_key(service.config())).collect::<Vec<_>>()[..] {
            [service] => Ok(Files { service, texts }),
            _ => bail!("the directory must contain exactly one of node.toml, worker.env and web.env: {NAME_ONE}"),
        }
    }
}

const NAME_ONE: &str = "specify the `hosts/HOST`, `worker` or `web` directory created by `moso cluster init`";
