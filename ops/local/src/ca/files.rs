//! Writes the files of keys and certificates atomically.

use super::{CaError, Result};
use moso_fs::file;
use std::fs::{DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

fn io(path: &Path) -> impl FnOnce(std::io::Error) -> CaError + use<'_> {
    move |error| CaError::new(format!("{}: {error}", path.display()))
}

/// Creates a folder if it is missing, and lets only its owner open it.
pub fn folder(path: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(io(path))?;
    std::fs::set_permissions(path, Permissions::from_mode(0o700)).map_err(io(path))
}

pub fn read(path: &Path) -> Result<String> {
    moso_fs::text::read(path).map_err(io(path))
}

/// Writes a file that everybody may read.
pub fn public(path: &Path, text: &str) -> Result<()> {
    file::replace(path, text, 0o644).map_err(io(path))
}

/// Writes a file that only its owner may read.
pub fn private(path: &Path, text: &str) -> Result<()> {
    file::replace(path, text, 0o600).map_err(io(path))
}
