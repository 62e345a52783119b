//! Folders that only their owner can enter, because jobs' bodies may contain passwords.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

/// The rights of the group and of others.
const NOT_OWNER: u32 = 0o077;
/// Marks a folder that all accounts share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Creates a private folder, unless it exists. Missing parents get the usual mode.
///
/// # Errors
/// The system's.
pub fn create(folder: &Path) -> io::Result<()> {
    folder.parent().map_or(Ok(()), fs::create_dir_all)?;
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Whether the group or others have any right to a folder or file.
pub fn is_open(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.permissions().mode() & NOT_OWNER != 0)
}

/// Takes all rights to a folder or file from its group and from others, unless all accounts share it.
///
/// # Errors
/// The system's: if it belongs to somebody else, or its file system has no modes.
pub fn close(path: &Path) -> io::Result<()> {
    match fs::metadata(path)?.permissions().mode() {
        mode if mode & NOT_OWNER == 0 || mode & STICKY != 0 => Ok(()),
        mode => fs::set_permissions(path, Permissions::from_mode(mode & !NOT_OWNER)),
    }
}

/// Closes the folder of a local cluster. If it holds other things too, as a home folder does, it stays as it is, and
/// only the cluster's parts are closed.
pub(crate) fn close_cluster(folder: &Path) -> io::Result<()> {
    let is_part = |name: &str| {
        let node = name.strip_prefix("node-").map(|rest| rest.trim_end_matches(".toml").trim_end_matches(".log"));
        node.is_some_and(|node| node.parse::<u32>().is_ok())
            || ["cluster.toml", "cluster.lock", "cluster.socket", "history"].contains(&name)
    };
    let mut is_shared = false;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        match entry.file_name().to_str() {
            // What a link leads to may be shared.
            _ if entry.file_type()?.is_symlink() => is_shared = true,
            // The nodes warn if their folders stay open.
            Some(name) if is_part(name) => drop(close(&entry.path())),
            // An authority is private from the start.
            Some("ca") => {}
            _ => is_shared = true,
        }
    }
    if !is_shared {
        let _ = close(folder);
    }
    Ok(())
}
