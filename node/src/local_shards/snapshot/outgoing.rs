//! The files of a snapshot that is being sent. Everything here blocks on the disk.

use moso_base::error::{Error, Result};
use moso_store::SharedRocks;
use moso_store::state::{BodyFiles, Checkpoint, StateStore};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

pub struct Outgoing {
    pub checkpoint: Checkpoint,
    bodies: BodyFiles,
}

impl Outgoing {
    /// Reads no bodies, so that an offer is cheap even if it is refused.
    pub fn create(store: &StateStore, dir: &Path, shared: &SharedRocks) -> Result<Outgoing> {
        let _ = std::fs::remove_dir_all(dir);
        store.checkpoint_with_body_files(dir, shared).map(|(checkpoint, bodies)| Outgoing { checkpoint, bodies })
    }

    /// Verifies every record, and compresses the body files. Returns the state.
    pub fn prepare_backup(&mut self) -> Result<&StateStore> {
        self.bodies.compress(&mut self.checkpoint.files).map(|()| self.bodies.state())
    }

    pub fn open(&self, name: &str) -> Result<Content> {
        if let Some(content) = self.bodies.generate(name)? {
            return Ok(Content::Memory(content));
        }
        let path = self.checkpoint.dir.join(name);
        File::open(&path).map(Content::File).map_err(|error| Error::io(format!("reading {}", path.display()), error))
    }

    /// Reads every record.
    pub fn verify(&self) -> Result<()> {
        self.bodies.verify()
    }
}

pub enum Content {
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
