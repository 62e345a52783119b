//! Whether a node's configuration fits this machine's data. A node on the wrong data, or without its own, is refused by
//! the others, and only the logs would say so.

use crate::setup::files::{ETC, Service};
use crate::setup::node_file;
use anyhow::{Result, bail};
use moso_node::config::first_start::PERMIT;
use std::path::Path;
use toml::Table;

pub fn check(config: &str, has_run: bool, overwrite: bool) -> Result<()> {
    // The node's own check reports a file that cannot be parsed.
    let Ok(new) = config.parse::<Table>() else { return Ok(()) };
    let path = Path::new(ETC).join(Service::Node.config());
    let before = moso_fs::text::read(&path).ok().and_then(|text| text.parse::<Table>().ok());
    let folder =
        |table: &Table, key: &str| table.get(key).and_then(|value| value.as_str()).unwrap_or_default().to_owned();
    let has_own_rules = Path::new("/etc/systemd/system/moso-node.service.d").exists();
    for key in ["data", "history"] {
        if let Some(why) = node_file::unwritable(&folder(&new, key)).filter(|_| !has_own_rules) {
            bail!("{key} = {:?}: {why}", folder(&new, key));
        }
    }
    let is_data = |one: std::fs::DirEntry| one.file_name() != "lost+found" && one.file_name() != PERMIT;
    let has_data = |data: &str| std::fs::read_dir(data).into_iter().flatten().flatten().any(is_data);
    let (data, is) = (folder(&new, "data"), name(&new));
    // The operator may have chosen another folder on this machine.
    let has_any = has_data(&data) || before.as_ref().is_some_and(|before| has_data(&folder(before, "data")));
    match before {
        Some(before) if name(&before) != is && has_data(&data) && folder(&before, "data") == data => bail!(
            "this machine is already set up as {}, but these files are for {is}. Check whether two host names point to \
             this machine. Stop the existing node and empty {data} only if that node has been removed from its \
             cluster or is being replaced",
            name(&before)
        ),
        None if has_any && !has_run && !overwrite => bail!(
            "{data} contains the data of an earlier node: empty it. If the data belongs to {is}, for example \
             after a restore, use --overwrite"
        ),
        _ if has_run && !has_any && !overwrite => bail!(
            "{is} has run before, but its data is missing from {data}. The cluster rejects a node that has lost \
             its data. Mount its disk, or \
             replace the node with `moso cluster replace-host`. If all nodes have lost their data, use \
             --overwrite"
        ),
        _ => Ok(()),
    }
}

/// Whether this machine has been set up as the node of `config`. In doubt, it has.
pub fn is_installed(config: &str) -> bool {
    let path = Path::new(ETC).join(Service::Node.config());
    let name_in = |text: &str| text.parse().ok().map(|table| name(&table));
    let before = moso_fs::text::read(&path).ok().and_then(|text| name_in(&text));
    path.exists() && (before.is_none() || before == name_in(config))
}

fn name(config: &Table) -> String {
    let [node, cluster] = ["node", "cluster"].map(|key| config.get(key).map(ToString::to_string).unwrap_or_default());
    format!("node {node} of {cluster}")
}
