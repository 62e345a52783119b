//! A small disk for one node: a tmpfs over its data folder that can be filled up.

use super::tools::{mount, unmount};
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

const CHUNK_BYTES: usize = 1 << 20;
const BALLAST: &str = "ballast";

/// A mounted folder. Dropping it unmounts it.
#[derive(Debug)]
pub(super) struct SmallDisk {
    pub node: u32,
    folder: PathBuf,
}

impl SmallDisk {
    pub fn mount(node: u32, folder: PathBuf, mib: u64) -> Result<SmallDisk, String> {
        std::fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        mount(&folder, mib)?;
        Ok(SmallDisk { node, folder })
    }

    /// The used space and the size, MiB.
    pub fn usage_mib(&self) -> nix::Result<(u64, u64)> {
        let disk = nix::sys::statvfs::statvfs(&self.folder)?;
        let mib = |blocks: u64| (blocks * disk.fragment_size()) >> 20;
        Ok((mib(disk.blocks() - disk.blocks_free()), mib(disk.blocks())))
    }

    /// Writes until the disk is full, and returns the bytes written. May be repeated after the node has freed space.
    pub fn fill(&self) -> std::io::Result<u64> {
        let mut ballast = File::options().create(true).append(true).open(self.folder.join(BALLAST))?;
        let zeros = vec![0; CHUNK_BYTES];
        let mut written = 0;
        // Fill the last page too: a node needs little space.
        let mut step = CHUNK_BYTES;
        while step > 0 {
            match ballast.write(&zeros[..step]) {
                Ok(bytes) => written += bytes as u64,
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => step /= 4,
                Err(error) => return Err(error),
            }
        }
        Ok(written)
    }

    pub fn empty(&self) -> std::io::Result<()> {
        match std::fs::remove_file(self.folder.join(BALLAST)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        if let Err(why) = unmount(&self.folder) {
            eprintln!("cannot unmount {}: {why}", self.folder.display());
        }
    }
}
