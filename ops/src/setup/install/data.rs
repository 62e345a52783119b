//! Creates a new node's data directory, and permits its first start: see [`first_start`].

use super::etc;
use anyhow::{Context as _, Result};
use moso_node::config::first_start::{self, IDENTITY, PERMIT, TOKEN};
use moso_node::config::{Cli, Config};
use nix::unistd::User;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// Whether the node with the configuration `file` still has its first start before it.
pub fn is_unused(file: &Path, account: &User) -> bool {
    read(file, account).is_some_and(|config| first_start::is_permitted(file, &config.data))
}

/// Prepares the start of the node with the configuration `file`. If `check` then fails, nothing more is permitted than
/// before.
pub fn prepare(file: &Path, account: &User, is_new: bool, check: impl FnOnce() -> Result<()>) -> Result<()> {
    // The check reports an invalid file.
    let Some(Config { data, .. }) = read(file, account).filter(|_| !is_unused(file, account)) else { return check() };
    let (path, token) = (file.with_file_name(TOKEN), format!("{:032x}\n", rand::random::<u128>()));
    let before = std::fs::read_to_string(&path).ok();
    let permits = is_new && !data.join(IDENTITY).exists();
    let prepared = || {
        if permits {
            create(&data, account).with_context(|| format!("cannot create the data directory {}", data.display()))?;
            etc::write(&data.join(PERMIT), &token, 0o644, None)?;
        }
        etc::write(&path, &token, 0o644, None)?;
        check()
    };
    let Err(error) = prepared() else { return Ok(()) };
    if permits {
        let _ = std::fs::remove_file(data.join(PERMIT));
    }
    match before {
        Some(token) => etc::write(&path, &token, 0o644, None)?,
        None => drop(std::fs::remove_file(&path)),
    }
    Err(error)
}

fn read(file: &Path, account: &User) -> Option<Config> {
    let config = Config::read(&Cli { config: Some(file.to_owned()), ..Cli::default() }, []).ok()?;
    // The node runs in its account's home.
    Some(Config { data: account.dir.join(&config.data), ..config })
}

fn create(data: &Path, account: &User) -> std::io::Result<()> {
    let missing: Vec<_> = data.ancestors().take_while(|folder| folder.symlink_metadata().is_err()).collect();
    for folder in missing.iter().rev() {
        std::fs::create_dir(folder)?;
        // The node must get through, whatever root's umask is.
        std::fs::set_permissions(folder, std::fs::Permissions::from_mode(if *folder == data { 0o700 } else { 0o755 }))?;
    }
    match missing.is_empty() {
        true => Ok(()),
        false => std::os::unix::fs::chown(data, Some(account.uid.as_raw()), Some(account.gid.as_raw())),
    }
}
