//! Marks the outputs in a folder as moso's own.
//!
//! A mark names the writer, and has a digest of the sizes and times of what it wrote, so it counts only as long as
//! nobody has changed that. It is an extended attribute. Where a file cannot have one, it is a file in a hidden folder.

use super::{Writer, beside};
use crate::stamp;
use rustix::fs::{XattrFlags, lgetxattr, lremovexattr, lsetxattr};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

const ATTRIBUTE: &str = "user.moso.output";
const ORIGIN: &str = "user.moso.owner";
const FOLDER: &str = ".moso-marks";
/// More than any mark has.
const BYTES_MAX: usize = 64 + beside::BYTES_MAX;

/// Marks an output that is about to be moved to its destination, with the names of the files beside it.
pub fn write(output: &Path, destination: &Path, writer: Writer, names: &[String]) -> io::Result<()> {
    write_for(state(output)?, output, destination, writer, names)
}

/// Marks a file that a job is still writing. For that job the mark counts whatever the file holds, so that its next
/// attempt can replace the file of a worker that was lost.
pub fn write_open(file: &Path, destination: &Path, writer: Writer, job: u64) -> io::Result<()> {
    write_for(open_state(file, job)?, file, destination, writer, &[])
}

/// Whether an attempt of this job has begun a file, and not closed it.
pub fn is_open(file: &Path, job: u64) -> bool {
    open_state(file, job).is_ok_and(|state| read_for(state, file).is_some())
}

/// Like [`apart`], for the mark of an open file.
pub fn open_apart(path: &Path, job: u64) -> Option<PathBuf> {
    Some(file(path, open_state(path, job).ok()?)).filter(|file| file.exists())
}

/// A further mark on a closed file. It counts only under the name for which it was set, so a copy does not inherit it.
#[derive(Clone, Copy)]
pub struct Flag(&'static str);

/// The file's attempt has not succeeded.
pub const UNSUCCESSFUL: Flag = Flag("user.moso.unsuccessful");
/// moso has renamed the file to keep it during a rerun.
pub const SAVED: Flag = Flag("user.moso.saved");

impl Flag {
    /// Sets the flag on a file that is at `destination`, or is about to be moved there.
    pub fn set(self, path: &Path, destination: &Path) -> io::Result<()> {
        store(self.0, &name_digest(destination), path, &file(destination, state(path)?).with_extension(self.0))
    }

    pub fn is_set(self, path: &Path) -> bool {
        let mut name = [0; 16];
        lgetxattr(path, self.0, &mut name[..]).is_ok() && name == name_digest(path).as_bytes()
            || self.apart(path).is_some()
    }

    pub fn clear(self, path: &Path) {
        let _ = lremovexattr(path, self.0);
        let _ = self.apart(path).map(fs::remove_file);
    }

    /// Like [`apart`], for this flag.
    pub fn apart(self, path: &Path) -> Option<PathBuf> {
        Some(file(path, state(path).ok()?).with_extension(self.0)).filter(|file| file.exists())
    }
}

fn write_for(state: u64, output: &Path, destination: &Path, writer: Writer, names: &[String]) -> io::Result<()> {
    if let Some(origin) = writer.origin() {
        store(ORIGIN, &origin, output, &file(destination, state).with_added_extension(ORIGIN))?;
    }
    store(ATTRIBUTE, &format!("{state:x} {writer} {}", beside::encode(names)), output, &file(destination, state))
}

/// Stores a text in an attribute of the output, or else in `file`.
fn store(attribute: &str, text: &str, output: &Path, file: &Path) -> io::Result<()> {
    let found = output.symlink_metadata()?;
    // An attribute would also mark the other names of the file, of which one may be an input.
    let is_alone = found.is_dir() || found.nlink() == 1;
    if is_alone && lsetxattr(output, attribute, text.as_bytes(), XattrFlags::empty()).is_ok() {
        return Ok(());
    }
    fs::create_dir_all(file.parent().unwrap_or(file))?;
    if file.is_symlink() || file.parent().is_some_and(Path::is_symlink) {
        return Err(io::Error::other(format!("{} leads through a symbolic link: delete the link", file.display())));
    }
    fs::write(file, text)
}

/// Who has written an output, and which files beside it. `None`: not moso, or it has been changed since.
pub fn read(output: &Path) -> Option<(Writer, Vec<String>)> {
    read_for(state(output).ok()?, output)
}

fn read_for(state: u64, output: &Path) -> Option<(Writer, Vec<String>)> {
    let file = file(output, state);
    let text = load(ATTRIBUTE, output, &file)?;
    let (writer, names) = text.strip_prefix(&format!("{state:x} "))?.split_once(' ')?;
    let origin = load(ORIGIN, output, &file.with_added_extension(ORIGIN));
    Some((Writer::parse(writer)?.with_origin(origin.as_deref()), beside::decode(names)))
}

fn load(attribute: &str, output: &Path, file: &Path) -> Option<String> {
    fs::read_to_string(file).ok().or_else(|| {
        let mut bytes = [0; BYTES_MAX];
        let length = lgetxattr(output, attribute, &mut bytes[..]).ok()?;
        String::from_utf8(bytes[..length].into()).ok()
    })
}

/// Deletes the file of a mark or flag, and that of the mark's origin.
pub fn remove(file: PathBuf) -> io::Result<()> {
    let _ = fs::remove_file(file.with_added_extension(ORIGIN));
    fs::remove_file(file)
}

/// The file with an output's mark, if it has one. It is of no use once the output is replaced.
pub fn apart(output: &Path) -> Option<PathBuf> {
    Some(file(output, state(output).ok()?)).filter(|file| file.exists())
}

/// A digest of a job, and of what tells its file from one that has replaced it.
fn open_state(file: &Path, job: u64) -> io::Result<u64> {
    let found = file.symlink_metadata()?;
    let created = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    Ok(stamp::digest(&[format!("open {job} {} {}", found.ino(), created.as_nanos())]))
}

fn file(output: &Path, state: u64) -> PathBuf {
    output.with_file_name(FOLDER).join(format!("{}{state:016x}", name_digest(output)))
}

fn name_digest(path: &Path) -> String {
    format!("{:016x}", stamp::digest(&[path.file_name().unwrap_or_default().to_string_lossy()]))
}

/// A digest of the size and time of a file, or of the names, sizes and times of all that a folder has.
fn state(output: &Path) -> io::Result<u64> {
    let version = |file: &Metadata| format!("{} {} {}", file.len(), file.mtime(), file.mtime_nsec());
    let own = output.symlink_metadata()?;
    let (mut folders, mut all) =
        if own.is_dir() { (vec![PathBuf::new()], Vec::new()) } else { (Vec::new(), vec![version(&own)]) };
    while let Some(inner) = folders.pop() {
        for entry in fs::read_dir(output.join(&inner))? {
            let entry = entry?;
            let (path, found) = (inner.join(entry.file_name()), entry.metadata()?);
            all.push(format!("{path:?} {}", if found.is_dir() { String::new() } else { version(&found) }));
            folders.extend(found.is_dir().then_some(path));
        }
    }
    all.sort();
    Ok(stamp::digest(&all))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_mark_is_not_written_through_a_symbolic_link() {
        for links_directory in [true, false] {
            let [outputs, elsewhere] = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let (output, marks) = (outputs.path().join("out"), outputs.path().join(FOLDER));
            fs::write(&output, "result").unwrap();
            // The mark of a file with two names is a file of its own.
            fs::hard_link(&output, outputs.path().join("twin")).unwrap();
            if links_directory {
                symlink(elsewhere.path(), marks).unwrap();
            } else {
                fs::create_dir(marks).unwrap();
                symlink(elsewhere.path().join("file"), file(&output, state(&output).unwrap())).unwrap();
            }
            let error = write(&output, &output, Writer::ANYBODY, &[]).unwrap_err();
            assert!(error.to_string().contains("symbolic link"), "{error}");
            assert_eq!(elsewhere.path().read_dir().unwrap().count(), 0);
        }
    }
}
