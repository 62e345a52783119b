//! Keeps a data folder from other accounts, because jobs' bodies may contain passwords.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

/// The rights of the group and of others.
pub const NOT_OWNER: u32 = 0o077;

/// Creates a folder that only its owner can enter.
pub fn create(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// Takes all rights to a folder from its group and from others. Returns whether they had any.
pub fn close(path: &Path) -> io::Result<bool> {
    let mode = fs::metadata(path)?.permissions().mode();
    let is_open = mode & NOT_OWNER != 0;
    if is_open {
        fs::set_permissions(path, Permissions::from_mode(mode & !NOT_OWNER))?;
    }
    Ok(is_open)
}
