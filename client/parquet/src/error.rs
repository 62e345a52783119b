//! Errors of files.

use std::io;
use std::path::Path;

/// Names the file in an error, and keeps its kind.
pub fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
