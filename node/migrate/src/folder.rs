//! The old files on this node's disk. Each is named by the SHA-256 of its content.

use bytes::Bytes;
use moso_proto::Code;
use moso_queue::Fault;
use moso_queue::records::blob::CHUNK_BYTES;
use moso_uploads::{Hash, hex, on_disk, unhex};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

/// Asks a node for a part of an old file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkRequest {
    pub hash: Hash,
    /// Offset, bytes.
    pub at: u64,
}

/// A part of an old file. All but the last have the size of a blob's chunk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UploadPart {
    /// Size of the whole file, bytes.
    pub size: u64,
    pub bytes: Bytes,
}

pub struct Folder(pub PathBuf);

impl Folder {
    /// Fails with `NotFound` only if the file does not exist.
    pub async fn read(&self, ChunkRequest { hash, at }: ChunkRequest) -> Result<UploadPart, Fault> {
        let path = self.0.join(hex(&hash));
        on_disk(move || {
            read_part(&path, at).map_err(|error| {
                let code = if error.kind() == io::ErrorKind::NotFound { Code::NotFound } else { Code::Internal };
                Fault::new(code, format!("cannot read {}: {error}", path.display()))
            })
        })
        .await
    }

    /// Deletes all old files but these. Uploads that are arriving have other names.
    pub async fn keep_only(&self, needed: BTreeSet<Hash>) -> Result<(), Fault> {
        let folder = self.0.clone();
        on_disk(move || {
            delete_others(&folder, &needed).map_err(|error| {
                Fault::new(Code::Internal, format!("cannot delete the old uploads in {}: {error}", folder.display()))
            })
        })
        .await
    }
}

fn read_part(path: &Path, at: u64) -> io::Result<UploadPart> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    let size = file.metadata()?.len();
    file.seek(SeekFrom::Start(at))?;
    file.take(CHUNK_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(UploadPart { size, bytes: bytes.into() })
}

fn delete_others(folder: &Path, needed: &BTreeSet<Hash>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().to_str().and_then(unhex).is_some_and(|hash| !needed.contains(&hash)) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
