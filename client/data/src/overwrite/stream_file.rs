//! A file that is at its place while a job writes it.

use super::{Writer, check_paths, identity, mark, previous};
use crate::error::{IoContext as _, Result, refuse};
use crate::find::in_parallel;
use crate::location::Input;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// The file for a job's standard output or standard error. It is a new one, so an earlier attempt that still runs
/// writes to a file that has no name any more.
#[derive(Debug)]
pub struct StreamFile {
    file: File,
    path: PathBuf,
    writer: Writer,
    job: u64,
}

impl StreamFile {
    /// Creates the file and its folders. `is_current`: whether the attempt still has its lease.
    ///
    /// The file of an earlier, successful attempt is kept as `NAME.previous` until another attempt has succeeded.
    ///
    /// # Errors
    /// [`Error::Refused`](crate::Error::Refused) if that would replace an input, or what the writer may not replace.
    pub fn create(
        path: &Path,
        inputs: &[Input],
        writer: Writer,
        job: u64,
        is_current: impl Fn() -> bool,
    ) -> Result<StreamFile> {
        let (folder, failed) = (path.parent().unwrap_or(path), || format!("cannot write {}", path.display()));
        let is_taken = path.symlink_metadata().is_ok();
        check_streams(&[path.to_owned()], inputs, if mark::is_open(path, job) { Writer::ANYBODY } else { writer })?;
        fs::create_dir_all(folder).context(failed)?;
        let mut draft = tempfile::Builder::new();
        let draft =
            draft.prefix(".moso-").permissions(Permissions::from_mode(0o666)).tempfile_in(folder).context(failed)?;
        let replaced = [mark::apart(path), mark::open_apart(path, job), mark::UNSUCCESSFUL.apart(path)];
        mark::write_open(draft.path(), path, writer, job).context(failed)?;
        // Without the lease, the file may be that of a later attempt.
        if !is_current() {
            return Err(io::Error::other("the job was stopped before it began")).context(failed);
        }
        previous::save(path, writer).context(failed)?;
        let file = if is_taken { draft.persist(path) } else { draft.persist_noclobber(path) };
        let file = file.map_err(|failure| failure.error).context(failed)?;
        replaced.into_iter().flatten().for_each(|mark| _ = mark::remove(mark));
        Ok(StreamFile { file, path: path.to_owned(), writer, job })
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
        self.close_unconfirmed().map(ClosedStream::confirm)
    }

    /// Like [`close`](Self::close), for an attempt that has failed or may still fail.
    ///
    /// # Errors
    /// The same as for [`close`](Self::close).
    pub fn close_unconfirmed(self) -> Result<ClosedStream> {
        let failed = || format!("cannot write {}", self.path.display());
        self.file.sync_all().context(failed)?;
        if !self.is_in_place() {
            refuse!("{} was deleted or replaced while the job was writing it", self.path.display());
        }
        let open = mark::open_apart(&self.path, self.job);
        mark::UNSUCCESSFUL.set(&self.path, &self.path).context(failed)?;
        mark::write(&self.path, &self.path, self.writer, &[]).context(failed)?;
        open.into_iter().try_for_each(mark::remove).context(failed)?;
        Ok(ClosedStream(self))
    }

    fn is_in_place(&self) -> bool {
        matches!((self.file.metadata(), self.path.symlink_metadata()), (Ok(own), Ok(found)) if identity(&own) == identity(&found))
    }
}

/// A complete file, which the job's next attempt overwrites unless it is confirmed.
#[derive(Debug)]
#[non_exhaustive]
pub struct ClosedStream(StreamFile);

impl ClosedStream {
    /// Whether confirming this file would delete an earlier result.
    pub fn has_previous(&self) -> bool {
        previous::find(&self.0.path, self.0.writer).is_some()
    }

    /// Records that the attempt has succeeded, and deletes the saved file of the previous success.
    pub fn confirm(self) {
        if self.0.is_in_place() {
            mark::UNSUCCESSFUL.clear(&self.0.path);
            previous::remove(&self.0.path, self.0.writer);
        }
    }
}

/// Like [`check_paths`], but only a plain file is ever replaced.
pub(super) fn check_streams(paths: &[PathBuf], inputs: &[Input], writer: Writer) -> Result<()> {
    let taken = in_parallel(paths, |path| match path.symlink_metadata() {
        Ok(found) if found.is_file() => Ok(Some(path.clone())),
        Ok(_) => refuse!(
            "{} is a directory, a link or a device: specify a regular file for stdout and stderr",
            path.display()
        ),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).context(|| format!("cannot write {}", path.display())),
    })?;
    check_paths(&taken, inputs, writer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    fn attempt(path: &Path, text: &str) -> StreamFile {
        let stream = StreamFile::create(path, &[], Writer::COPIER, 7, || true).unwrap();
        stream.file().write_all(text.as_bytes()).unwrap();
        stream
    }

    #[test]
    fn a_result_is_kept_until_another_attempt_succeeds() {
        for has_attributes in [true, false] {
            let directory = tempfile::tempdir().unwrap();
            let [path, saved] = ["fit", "fit.previous"].map(|name| directory.path().join(name));
            let run = |text| {
                let stream = attempt(&path, text);
                // The marks of a file with two names are files of their own.
                if !has_attributes {
                    fs::hard_link(&path, directory.path().join(text)).unwrap();
                }
                stream.close_unconfirmed().unwrap()
            };
            run("error");
            let good = run("42");
            assert!(!saved.exists(), "a failure is not saved");
            good.confirm();
            let late = run("late");
            attempt(&path, "its worker is lost");
            run("another error");
            late.confirm();
            let last = run("43.5");
            assert_eq!([&path, &saved].map(|file| fs::read_to_string(file).unwrap()), ["43.5", "42"]);
            last.confirm();
            assert!(!saved.exists());
            assert!(fs::read_dir(directory.path().join(".moso-marks")).map_or(0, Iterator::count) <= 1);
        }
    }

    #[test]
    fn saving_a_result_touches_no_file_of_the_user() {
        for name in ["fit".to_owned(), "n".repeat(255)] {
            let directory = tempfile::tempdir().unwrap();
            let contents = || {
                let files = fs::read_dir(&directory).unwrap().flatten();
                let mut all: Vec<_> = files.filter_map(|file| fs::read_to_string(file.path()).ok()).collect();
                all.sort();
                all
            };
            // A file that the user has renamed still has moso's mark.
            attempt(&directory.path().join(&name), "my notes").close().unwrap();
            fs::rename(directory.path().join(&name), directory.path().join("fit.previous")).unwrap();
            attempt(&directory.path().join(&name), "42").close().unwrap();
            let rerun = attempt(&directory.path().join(&name), "43");
            assert_eq!(contents(), ["42", "43", "my notes"]);
            rerun.close().unwrap();
            assert_eq!(contents(), ["43", "my notes"]);
        }
    }

    #[test]
    fn an_attempt_replaces_the_file_of_a_lost_one_but_not_one_that_was_edited() {
        let folder = tempfile::tempdir().unwrap();
        let (path, writer) = (folder.path().join("new/0.out"), Writer::COPIER);
        let create = |job, is_current| StreamFile::create(&path, &[], writer, job, || is_current);
        let lost = create(7, true).unwrap();
        lost.file().write_all(b"first").unwrap();
        assert!(create(8, true).is_err(), "its owner may have edited what another job has left");
        let next = create(7, true).unwrap();
        next.file().write_all(b"second").unwrap();
        lost.file().write_all(b" and late").unwrap();
        assert!(lost.close().unwrap_err().to_string().contains("replaced"));
        next.close().unwrap();
        assert!(create(7, false).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "second");
        check_streams(std::slice::from_ref(&path), &[], writer).unwrap();
        fs::write(&path, "my notes").unwrap();
        assert!(create(7, true).unwrap_err().to_string().contains("modified outside moso"));
        assert!(StreamFile::create(folder.path(), &[], Writer::ANYBODY, 7, || true).is_err());
    }
}
