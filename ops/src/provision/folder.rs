//! The provisioner's folder, with the workers' credentials and logs.

use anyhow::{Context as _, Result};
use std::fs::{self, DirBuilder};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

/// Logs are deleted once they have not been written for this long.
const LOG_AGE_MAX: Duration = Duration::from_secs(30 * 86_400);
/// How much of a log's end is searched for its last line, bytes.
const TAIL_BYTES: u64 = 4_096;

pub struct Folder {
    pub path: PathBuf,
    /// The names of files, and the files of which they are copies.
    pub files: Vec<(&'static str, PathBuf)>,
}

impl Folder {
    /// Creates the folder, and copies the credentials that have changed, for example because a token was renewed.
    pub fn refresh(&self) -> Result<()> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
        created.with_context(|| format!("cannot create {}", self.path.display()))?;
        self.files.iter().try_for_each(|(name, from)| {
            self.write(name, &fs::read(from).with_context(|| format!("cannot read {}", from.display()))?, 0o600)
        })
    }

    /// Replaces a file in one step, as workers may be reading it.
    pub fn write(&self, name: &str, content: &[u8], mode: u32) -> Result<()> {
        let path = self.path.join(name);
        if fs::read(&path).is_ok_and(|found| found == content) {
            return Ok(());
        }
        moso_fs::file::replace(&path, content, mode).with_context(|| format!("cannot write {}", path.display()))
    }

    /// The last line that a batch job has printed.
    pub fn last_line(&self, id: &str) -> Option<String> {
        let mut log = fs::File::open(self.path.join(format!("{}.log", id.split(';').next()?))).ok()?;
        let mut tail = Vec::new();
        log.seek(SeekFrom::Start(log.metadata().ok()?.len().saturating_sub(TAIL_BYTES)))
            .and_then(|_| log.read_to_end(&mut tail))
            .ok()?;
        // Slurm adds this after the line that says why.
        let says_little = |line: &str| line.is_empty() || line.contains("CANCELLED AT") && !line.contains("DUE TO");
        String::from_utf8_lossy(&tail).lines().map(super::batch::words).rfind(|line| !says_little(line))
    }

    pub fn delete_old_logs(&self) {
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let id = name.to_str().and_then(|name| name.strip_suffix(".log"));
            let age = entry.metadata().and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
            if id.is_some_and(|id| id.parse::<f64>().is_ok()) && age > Some(LOG_AGE_MAX) {
                // It is tried again later.
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}
