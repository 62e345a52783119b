//! Notices that files have vanished or were replaced. Writes to an open file succeed even then, and would be lost.

use moso_base::error::{Error, Result};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// What has failed, in the error.
const CHECKING: &str = "checking the data directory";
/// The exit code after that error. The unit does not restart the node then, because systemd would make an empty folder.
const EXIT_GONE: i32 = 3;

/// Ends the process after an error of the disk, without any further write.
pub fn end_after(error: &Error) -> ! {
    match error {
        Error::Fatal { what: CHECKING, .. } => signal_hook::low_level::exit(EXIT_GONE),
        _ => std::process::abort(),
    }
}

/// A file or folder that must stay at its path.
#[derive(Debug)]
pub struct Present {
    path: PathBuf,
    device_and_inode: (u64, u64),
    /// Keeps the inode's number from being reused.
    _open: File,
}

impl Present {
    pub fn new(path: PathBuf, open: File) -> io::Result<Present> {
        let found = open.metadata()?;
        Ok(Present { path, device_and_inode: (found.dev(), found.ino()), _open: open })
    }

    pub fn open(path: &Path) -> Result<Present> {
        let present = File::open(path).and_then(|open| Present::new(path.to_owned(), open));
        present.map_err(|error| Error::io(format!("opening {}", path.display()), error))
    }

    /// # Errors
    /// `Fatal` if the path no longer leads to the same file.
    pub fn check(&self) -> Result<()> {
        let what = match fs::metadata(&self.path) {
            Ok(found) if (found.dev(), found.ino()) == self.device_and_inode => return Ok(()),
            Ok(_) => "was replaced".to_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => "has vanished".to_owned(),
            Err(error) => format!("cannot be reached ({error})"),
        };
        let reason = format!(
            "{} {what}, so the node cannot accept any more writes. Put the data directory back before you start the \
             node again; if it is lost, add the node again with a new node number, or restore a backup",
            self.path.display()
        );
        Err(Error::fatal(CHECKING, reason))
    }
}
