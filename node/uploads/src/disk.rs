//! Uploads on this node's disk, while they arrive.

use crate::host::Hash;
use moso_proto::Code;
use moso_queue::Fault;
use sha2::{Digest as _, Sha256};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

/// The folder in which uploads arrive.
pub struct Sandboxes {
    folder: PathBuf,
    uploads: AtomicU64,
    /// Returns why the disk has no space for new files, if it has none.
    refusal: Box<dyn Fn() -> Option<String> + Send + Sync>,
}

/// A file that is being written. Deleted when dropped.
pub struct Incoming {
    path: PathBuf,
    file: File,
    hash: Sha256,
    /// Bytes written so far.
    pub bytes: u64,
    /// The last bytes, at most eight. In a gzip file they begin with the checksum of its content.
    pub tail: Vec<u8>,
}

impl Drop for Incoming {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl Incoming {
    /// The hash of what was written so far.
    pub fn hash(&self) -> Hash {
        self.hash.clone().finalize().into()
    }

    /// Opens what was written. It stays readable after this is dropped.
    pub fn open(&self) -> Result<File, Fault> {
        File::open(&self.path).map_err(failed)
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        self.tail.extend_from_slice(&bytes[bytes.len().saturating_sub(8)..]);
        self.tail.drain(..self.tail.len().saturating_sub(8));
        Ok(())
    }
}

fn failed(error: io::Error) -> Fault {
    Fault::new(Code::Internal, format!("this node cannot store or read the uploaded file: {error}"))
}

pub fn hex(hash: &Hash) -> String {
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub fn unhex(text: &str) -> Option<Hash> {
    let mut hash = [0; 32];
    if text.len() != 64 || !text.is_ascii() {
        return None;
    }
    for (at, byte) in hash.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).ok()?;
    }
    Some(hash)
}

impl Sandboxes {
    /// Opens the folder, or creates it. Removes files that an earlier run left unfinished.
    pub fn open(folder: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&folder)?;
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            if path.extension().is_some() {
                fs::remove_file(&path)?;
            }
        }
        Ok(Sandboxes { folder, uploads: AtomicU64::new(0), refusal: Box::new(|| None) })
    }

    /// Takes no new files while `refusal` gives a reason.
    pub fn unless(self, refusal: impl Fn() -> Option<String> + Send + Sync + 'static) -> Self {
        Sandboxes { refusal: Box::new(refusal), ..self }
    }

    /// Begins a new file.
    pub fn begin(&self) -> Result<Incoming, Fault> {
        if let Some(why) = (self.refusal)() {
            return Err(Fault { retry_after_ms: 1_000, ..Fault::new(Code::Unavailable, why) });
        }
        let number = self.uploads.fetch_add(1, Ordering::Relaxed);
        let path = self.folder.join(format!("upload-{number}.part"));
        let file = File::create(&path).map_err(failed)?;
        Ok(Incoming { path, file, hash: Sha256::new(), bytes: 0, tail: Vec::new() })
    }
}

/// Runs work that waits for the disk.
pub async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> Result<T, Fault> + Send + 'static) -> Result<T, Fault> {
    let panicked = |_| Err(Fault::new(Code::Internal, "cannot process an uploaded file: see the node's log"));
    tokio::task::spawn_blocking(work).await.unwrap_or_else(panicked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_leaves_no_file_behind() {
        let folder = tempfile::tempdir().unwrap();
        let files = || fs::read_dir(folder.path()).unwrap().count();
        let store = Sandboxes::open(folder.path().to_owned()).unwrap();
        let mut incoming = store.begin().unwrap();
        incoming.write(b"hello").unwrap();
        let opened = incoming.open().unwrap();
        drop(incoming);
        assert_eq!((files(), io::read_to_string(opened).unwrap()), (0, "hello".to_owned()));

        std::mem::forget(store.begin().unwrap());
        assert_eq!(files(), 1);
        let full = Sandboxes::open(folder.path().to_owned()).unwrap().unless(|| Some("the disk is full".into()));
        assert_eq!(full.begin().err().unwrap().message, "the disk is full");
        assert_eq!(files(), 0, "what a crash has left is removed");
    }

    #[test]
    fn a_hash_comes_back_from_its_text() {
        let hash = Sha256::digest("hello").into();
        assert_eq!(unhex(&hex(&hash)), Some(hash));
        assert_eq!((unhex("x"), unhex(&"é".repeat(32))), (None, None));
    }
}
