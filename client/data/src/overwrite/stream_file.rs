//! A file that is at its place while a job writes it.

use super::{Writer, check_paths, identity, mark};
use crate::error::{IoContext as _, Result, refuse};
use crate::find::in_parallel;
use crate::location::Input;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// The file for a job's standard output or standard error. It is a new one, so an earlier attempt that still runs
/// writes to a file that has no name any more.
#[derive(Debug)]
pub struct StreamFile {
    file: File,
    path: PathBuf,
    writer: Writer,
}

impl StreamFile {
    /// Creates the file and its folders.
    ///
    /// # Errors
    /// [`Error::Refused`](crate::Error::Refused) if that would replace an input, or what the writer may not replace.
    pub fn create(path: &Path, inputs: &[Input], writer: Writer) -> Result<StreamFile> {
        let (folder, failed) = (path.parent().unwrap_or(path), || format!("cannot write {}", path.display()));
        let is_taken = path.symlink_metadata().is_ok();
        check_streams(&[path.to_owned()], inputs, writer)?;
        fs::create_dir_all(folder).context(failed)?;
        let mut draft = tempfile::Builder::new();
        let draft = draft.prefix(".moso-").permissions(Permissions::from_mode(0o666)).append(true);
        let draft = draft.tempfile_in(folder).context(failed)?;
        mark::apart(path).into_iter().try_for_each(fs::remove_file).context(failed)?;
        mark::write_open(draft.path(), path, writer).context(failed)?;
        let file = if is_taken { draft.persist(path) } else { draft.persist_noclobber(path) };
        Ok(StreamFile { file: file.map_err(|failure| failure.error).context(failed)?, path: path.to_owned(), writer })
    }

    /// The open file, which can also be read.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Puts the file on disk, and marks it as it is now: a later change makes it its owner's.
    ///
    /// # Errors
    /// If the file cannot be stored, or is no longer at its place.
    pub fn close(self) -> Result<()> {
        let failed = || format!("cannot write {}", self.path.display());
        let own = self.file.sync_all().and_then(|()| self.file.metadata()).context(failed)?;
        if !self.path.symlink_metadata().is_ok_and(|found| identity(&found) == identity(&own)) {
            refuse!("{} was deleted or replaced while the job wrote it", self.path.display());
        }
        let open = mark::apart(&self.path);
        mark::write(&self.path, &self.path, self.writer, &[]).context(failed)?;
        open.into_iter().try_for_each(fs::remove_file).context(failed)
    }
}

/// Like [`check_paths`], but only a plain file is ever replaced.
pub(crate) fn check_streams(paths: &[PathBuf], inputs: &[Input], writer: Writer) -> Result<()> {
    let taken = in_parallel(paths, |path| match path.symlink_metadata() {
        Ok(found) if found.is_file() => Ok(Some(path.clone())),
        Ok(_) => refuse!("{} is a folder, a link or a device: name a file for what jobs print", path.display()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).context(|| format!("cannot write {}", path.display())),
    })?;
    check_paths(&taken, inputs, writer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn an_attempt_replaces_the_file_of_a_lost_one_but_not_one_that_was_edited() {
        let folder = tempfile::tempdir().unwrap();
        let (path, writer) = (folder.path().join("new/0.out"), Writer::COPIER);
        let lost = StreamFile::create(&path, &[], writer).unwrap();
        lost.file().write_all(b"first").unwrap();
        let next = StreamFile::create(&path, &[], writer).unwrap();
        next.file().write_all(b"second").unwrap();
        lost.file().write_all(b" and late").unwrap();
        assert!(lost.close().unwrap_err().to_string().contains("replaced"));
        next.close().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "second");
        check_streams(std::slice::from_ref(&path), &[], writer).unwrap();
        fs::write(&path, "my notes").unwrap();
        assert!(StreamFile::create(&path, &[], writer).unwrap_err().to_string().contains("changed since"));
        assert!(StreamFile::create(folder.path(), &[], Writer::ANYBODY).is_err());
    }
}
