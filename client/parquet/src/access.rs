//! Keeps the history from other accounts: it has the texts of all users' errors.

use crate::error::at;
use crate::row::Table;
use moso_proto::history::DAY_PREFIX;
use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::Path;

const FOLDER_MODE: u32 = 0o750;
const FILE_MODE: u32 = 0o640;
const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;

/// Creates the history's folder, or closes one that is open to other accounts. They could otherwise read the old days
/// but not the new ones, which a pattern leaves out without a word.
///
/// # Errors
/// If the folder cannot be created, or stays open.
pub fn prepare(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(folder).map_err(at(folder))?;
    let mode = folder.metadata().map_err(at(folder))?.mode();
    if mode & OTHERS == 0 {
        return Ok(());
    }
    for entry in folder.read_dir().map_err(at(folder))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if !name.starts_with(DAY_PREFIX) && !name.starts_with('.') && name != "lost+found" {
            let why = format!(
                "the directory is accessible to all users, and moso will not change its permissions because it \
                 also contains {name:?}, which is not a history file"
            );
            return Err(at(folder)(io::Error::other(format!("{why}: use a dedicated directory for the history"))));
        }
    }
    std::fs::set_permissions(folder, Permissions::from_mode(mode & !OTHERS)).map_err(|error| {
        at(folder)(io::Error::new(
            error.kind(),
            format!(
                "the directory is accessible to all users, and its permissions cannot be changed ({error}): run \
                 `chmod o=` on it"
            ),
        ))
    })
}

/// Creates a day's folder, unless it is there.
pub(crate) fn create_folder(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    path.parent().filter(|_| Table::of(path) != Table::Jobs).map_or(Ok(()), create_folder)?;
    DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(path).map_err(at(path))?;
    // Not every file system can do this.
    let _ = File::open(path).and_then(|folder| share(&folder, path, FOLDER_MODE));
    path.parent().map_or(Ok(()), sync)
}

pub(crate) fn create_file(path: &Path) -> io::Result<File> {
    let file = File::options().write(true).create_new(true).mode(FILE_MODE).open(path).map_err(at(path))?;
    let _ = share(&file, path, FILE_MODE);
    Ok(file)
}

/// Lets the group of the folder above read, if it may read there: also without the set-group-ID bit, and whatever the
/// umask. With an ACL, the group's bits are its mask.
fn share(file: &File, path: &Path, most: u32) -> io::Result<()> {
    let (own, above) = (file.metadata()?, path.parent().unwrap_or(path).metadata()?);
    if own.gid() != above.gid() {
        fchown(file, None, Some(above.gid()))?;
    }
    let mode = own.mode() | above.mode() & most & GROUP;
    if mode == own.mode() { Ok(()) } else { file.set_permissions(Permissions::from_mode(mode)) }
}

/// Puts a folder's names on disk.
pub(crate) fn sync(folder: &Path) -> io::Result<()> {
    match File::open(folder).and_then(|folder| folder.sync_all()) {
        // Some network file systems have no such call.
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => Ok(()),
        synced => synced.map_err(at(folder)),
    }
}
