//! The files of a snapshot that is being sent. Everything here blocks on the disk.

use moso_base::error::{Error, Result};
use moso_store::SharedRocks;
use moso_store::state::{BodyFiles, Checkpoint, StateStore};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

pub(super) struct Outgoing {
    pub checkpoint: Checkpoint,
    /// Present if the disk had no space for a copy of the bodies.
    bodies: Option<BodyFiles>,
}

impl Outgoing {
    /// Prefers a copy of the bodies, because it is compressed and does not keep log segments from being reused.
    pub fn create(store: &StateStore, dir: &Path, shared: &SharedRocks) -> Result<Outgoing> {
        let _ = std::fs::remove_dir_all(dir);
        match store.checkpoint(dir, shared) {
            Err(error) if error.is_no_space() => {
                let (checkpoint, bodies) = store.checkpoint_with_body_files(dir, shared)?;
                Ok(Outgoing { checkpoint, bodies: Some(bodies) })
            }
            made => Ok(Outgoing { checkpoint: made?, bodies: None }),
        }
    }

    pub fn open(&self, name: &str) -> Result<Content> {
        if let Some(bodies) = &self.bodies
            && let Some(content) = bodies.generate(name)?
        {
            return Ok(Content::Memory(content));
        }
        let path = self.checkpoint.dir.join(name);
        File::open(&path).map(Content::File).map_err(|error| Error::io(format!("reading {}", path.display()), error))
    }

    /// Reads every record.
    pub fn verify(&self, shard: u16, shared: &SharedRocks) -> Result<()> {
        match &self.bodies {
            Some(bodies) => bodies.verify(),
            None => StateStore::open_snapshot(&self.checkpoint.dir, shard, shared)?.verify(),
        }
    }
}

pub(super) enum Content {
    File(File),
    Memory(Vec<u8>),
}

impl Content {
    /// Returns `None` if these bytes cannot be read.
    pub fn read(&self, at: u64, length: usize) -> Option<Vec<u8>> {
        match self {
            Content::File(file) => {
                let mut chunk = vec![0; length];
                file.read_exact_at(&mut chunk, at).ok()?;
                Some(chunk)
            }
            Content::Memory(bytes) => Some(bytes.get(at as usize..at as usize + length)?.to_vec()),
        }
    }
}
