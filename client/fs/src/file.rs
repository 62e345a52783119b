//! Replaces files in one step.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

/// Replaces or creates a file. Readers see all of the old one or all of the new one, also after a crash. Sync the
/// directory afterwards if it must be the new one. The umask restricts `mode`.
///
/// # Errors
/// The system's. The old file is then unchanged, and nothing is left beside it.
pub fn replace(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    replace_with(path, mode, |file| file.write_all(content.as_ref()))
}

/// Like [`replace`], but `fill` writes the new file, and may change its owner before it gets its name.
///
/// # Errors
/// Like [`replace`], or that of `fill`.
pub fn replace_with(path: &Path, mode: u32, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let mut builder = tempfile::Builder::new();
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(mode));
    let mut new = builder.tempfile_in(path.parent().unwrap_or(path))?;
    fill(new.as_file_mut())?;
    new.as_file().sync_all()?;
    Ok(new.persist(path).map(drop)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn a_file_is_replaced_whole_or_not_at_all() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        replace(&path, "public", 0o644).unwrap();
        replace(&path, "secret", 0o600).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let half = |file: &mut File| file.write_all(b"half").and(Err(io::ErrorKind::StorageFull.into()));
        assert_eq!(replace_with(&path, 0o600, half).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "secret");
        assert_eq!(folder.path().read_dir().unwrap().count(), 1);
    }
}
