//! Keeps the folders of an attempt that has not succeeded if one of its inputs is gone. The job may have moved the input
//! there, or packed and deleted it, so they may hold the only copy.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The file in an attempt's own folder that lists its inputs.
pub const LIST: &str = "inputs.txt";

/// Moves such folders out of the way of their deletion. All folders of an attempt have the same name, and lie in one
/// that is deleted too. Returns, for each attempt, an input that is gone and where the folders are now.
pub fn keep(folders: &[impl AsRef<Path>]) -> Vec<(PathBuf, Vec<PathBuf>)> {
    let folders = || folders.iter().map(AsRef::as_ref);
    let keep_all = |own: &Path| {
        // An isolated job may have replaced the list with a link to a file that only the worker can read.
        own.join(LIST).symlink_metadata().ok().filter(fs::Metadata::is_file)?;
        let list = fs::read_to_string(own.join(LIST)).ok()?;
        let is_gone = |input: &&Path| input.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let gone = list.lines().map(Path::new).filter(|input| !input.starts_with(own)).find(is_gone)?;
        let keep_one = |folder: &Path| {
            let kind = if folder == own { "job" } else { "kept" };
            let (parent, name) = (folder.parent()?, folder.file_name()?.to_str()?);
            let places =
                [name.split('-').next()?, name].map(|name| parent.with_file_name(format!(".moso-{kind}-{name}")));
            let to = places.into_iter().find(|place| !place.exists())?;
            let mut names = fs::read_dir(folder).ok()?.flatten().map(|entry| entry.file_name());
            let has_files = names.any(|name| folder != own || name == "out" || name == "files");
            (has_files && fs::rename(folder, &to).is_ok()).then_some(to)
        };
        let kept: Vec<PathBuf> =
            folders().filter(|folder| folder.file_name() == own.file_name()).filter_map(keep_one).collect();
        (!kept.is_empty()).then(|| (gone.to_owned(), kept))
    };
    folders().filter_map(keep_all).collect()
}
