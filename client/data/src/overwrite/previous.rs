//! Keeps what a successful attempt has printed until another attempt has succeeded.
//!
//! Other outputs are replaced only after a success. Standard output is written live, so its old file must move aside.

use super::{NAME_BYTES_MAX, Writer, mark};
use crate::stamp;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The later ones are used if the user has other files with the earlier names.
const SUFFIXES: [&str; 3] = [".previous", ".previous2", ".previous3"];

fn names(path: &Path) -> [PathBuf; 3] {
    SUFFIXES.map(|suffix| {
        let mut name = path.file_name().unwrap_or_default().to_owned();
        if name.len() + suffix.len() > NAME_BYTES_MAX {
            name = format!("{:016x}", stamp::digest(&[name.to_string_lossy()])).into();
        }
        name.push(suffix);
        path.with_file_name(name)
    })
}

/// Whether this writer has written and closed a file, and nobody has changed it since.
fn is_own(path: &Path, writer: Writer) -> bool {
    path.is_file() && mark::read(path).is_some_and(|(author, _)| writer.is(author))
}

/// Renames the file at `path` if it is from a successful attempt of this writer.
pub fn save(path: &Path, writer: Writer) -> io::Result<()> {
    if !is_own(path, writer) || mark::UNSUCCESSFUL.is_set(path) {
        return Ok(());
    }
    remove(path, writer);
    let names = names(path);
    let Some(free) = names.iter().find(|name| name.symlink_metadata().is_err()) else {
        let taken = names[0].display();
        return Err(io::Error::other(format!("its earlier content cannot be saved: move {taken} away")));
    };
    // A mark that is a file of its own belongs to one name.
    if mark::apart(path).is_some() {
        mark::write(path, free, writer, &[])?;
    }
    mark::SAVED.set(path, free)?;
    fs::rename(path, free)
}

/// The saved file of `path`, unless the user has edited it.
pub fn find(path: &Path, writer: Writer) -> Option<PathBuf> {
    names(path).into_iter().find(|name| is_own(name, writer) && mark::SAVED.is_set(name))
}

/// Deletes the saved file of `path`. If that fails, the next attempt tries again.
pub fn remove(path: &Path, writer: Writer) {
    if let Some(saved) = find(path, writer) {
        let marks = [mark::apart(&saved), mark::SAVED.apart(&saved)];
        let _ = fs::remove_file(saved).and_then(|()| marks.into_iter().flatten().try_for_each(mark::remove));
    }
}
