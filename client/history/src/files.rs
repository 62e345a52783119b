//! Lists the history's files in a folder.

use crate::error::{Error, Result};
use moso_proto::history::{DAY_PREFIX, EXTENSION, day_folder};
use std::io;
use std::path::{Path, PathBuf};

/// The files of the day of this Unix time and of all later days.
pub fn since(folder: &Path, from_ms: u64) -> Result<Vec<PathBuf>> {
    let what = format!("the history folder {} (if it is on another machine, run this there)", folder.display());
    let (first, mut files) = (day_folder(from_ms), Vec::new());
    for day in list(folder).map_err(Error::io(what))? {
        let name = day.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(DAY_PREFIX) && *name >= *first {
            match list(&day) {
                // Old days may be deleted at any time.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                found => files.extend(found.map_err(Error::io(day.display()))?),
            }
        }
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == EXTENSION));
    Ok(files)
}

fn list(folder: &Path) -> io::Result<Vec<PathBuf>> {
    std::fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}
