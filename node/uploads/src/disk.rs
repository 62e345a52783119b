//! Files on this node's disk: uploads while they arrive, and, named by the hash of their content, those from before the
//! cluster had [`level::STEPS`](moso_proto::level::STEPS).
//!
//! Such an upload is acknowledged once a majority of the meta group's voters have it on disk; then an object of the meta
//! group names it. A node that lacks a requested file fetches it from another and keeps it. Voters also fetch what they
//! lack from time to time, so that an upload outlives the nodes that took it. Files that no object names are deleted.

use crate::host::{Chunk, ChunkReply, ChunkRequest, Hash, Host};
use crate::limits::{CHUNK_BYTES, FILE_BYTES_MAX};
use moso_proto::Code;
use moso_queue::Fault;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

/// Files that no object names are kept this long: they may be uploads under way.
const UNNAMED_LIFE: Duration = Duration::from_secs(3_600);

/// The files on this node's disk.
pub struct Sandboxes {
    folder: PathBuf,
    uploads: AtomicU64,
    /// Returns why the disk has no space for new files, if it has none.
    refusal: Box<dyn Fn() -> Option<String> + Send + Sync>,
}

/// A file that is being written. Deleted when dropped before it is finished.
pub struct Incoming {
    path: PathBuf,
    file: File,
    hash: Sha256,
    /// Bytes written so far.
    pub bytes: u64,
    /// The last bytes, at most eight. In a gzip file they begin with the checksum of its content.
    pub tail: Vec<u8>,
    done: bool,
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if !self.done {
            let _ = fs::remove_file(&self.path);
        }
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

    fn has_room(&self) -> Result<(), Fault> {
        match (self.refusal)() {
            Some(why) => Err(Fault { retry_after_ms: 1_000, ..Fault::new(Code::Unavailable, why) }),
            None => Ok(()),
        }
    }

    fn path(&self, hash: &Hash) -> PathBuf {
        self.folder.join(hex(hash))
    }

    /// Begins a new file.
    pub fn begin(&self) -> Result<Incoming, Fault> {
        self.has_room()?;
        let number = self.uploads.fetch_add(1, Ordering::Relaxed);
        let path = self.folder.join(format!("upload-{number}.part"));
        let file = File::create(&path).map_err(failed)?;
        Ok(Incoming { path, file, hash: Sha256::new(), bytes: 0, tail: Vec::new(), done: false })
    }

    /// Syncs a complete file to disk and names it by its hash.
    pub fn finish(&self, mut incoming: Incoming) -> Result<Hash, Fault> {
        let hash: Hash = std::mem::take(&mut incoming.hash).finalize().into();
        incoming.file.sync_all().map_err(failed)?;
        self.name(&incoming.path, &hash)?;
        incoming.done = true;
        Ok(hash)
    }

    fn name(&self, path: &Path, hash: &Hash) -> Result<(), Fault> {
        fs::rename(path, self.path(hash)).map_err(failed)?;
        File::open(&self.folder).and_then(|folder| folder.sync_all()).map_err(failed)
    }

    pub fn find(&self, hash: &Hash) -> Option<PathBuf> {
        Some(self.path(hash)).filter(|path| path.exists())
    }

    /// Takes a chunk from another node. `true`: the file is complete, here and undamaged.
    pub async fn take(self: &Arc<Self>, chunk: Chunk) -> Result<bool, Fault> {
        let store = self.clone();
        on_disk(move || store.take_now(&chunk)).await
    }

    fn take_now(&self, chunk: &Chunk) -> Result<bool, Fault> {
        let end = chunk.at.saturating_add(chunk.bytes.len() as u64);
        if chunk.size > FILE_BYTES_MAX || end > chunk.size || chunk.bytes.len() > CHUNK_BYTES {
            return Err(Fault::new(Code::Invalid, "invalid chunk of an uploaded file: offset or size out of range"));
        }
        if self.find(&chunk.hash).is_some() {
            return Ok(true);
        }
        self.has_room()?;
        let path = self.folder.join(format!("{}-{}.part", hex(&chunk.hash), chunk.copy));
        let mut file =
            OpenOptions::new().create(true).write(true).truncate(chunk.at == 0).open(&path).map_err(failed)?;
        if file.metadata().map_err(failed)?.len() != chunk.at {
            return Err(Fault::new(Code::Invalid, "a chunk of an uploaded file arrived out of order"));
        }
        file.seek(SeekFrom::End(0)).and_then(|_| file.write_all(&chunk.bytes)).map_err(failed)?;
        if end < chunk.size {
            return Ok(false);
        }
        file.sync_all().map_err(failed)?;
        if digest(&path).map_err(failed)? != chunk.hash {
            let _ = fs::remove_file(&path);
            return Err(Fault::new(Code::Invalid, "an uploaded file was damaged in transit between nodes"));
        }
        self.name(&path, &chunk.hash)?;
        Ok(true)
    }

    /// Gives a chunk to another node.
    pub async fn give(self: &Arc<Self>, request: ChunkRequest) -> Result<ChunkReply, Fault> {
        let path = self.find(&request.hash);
        let path = path.ok_or_else(|| Fault::new(Code::NotFound, "this node does not have the uploaded file"))?;
        on_disk(move || read_chunk(&path, request.at).map_err(failed)).await
    }

    async fn send(&self, to: &dyn Host, node: u32, hash: &Hash) -> Result<(), Fault> {
        let path = self.path(hash);
        let copy = rand::random();
        let mut at = 0;
        loop {
            let from = path.clone();
            let (size, bytes) = on_disk(move || read_chunk(&from, at).map_err(failed)).await?;
            let next = at + bytes.len() as u64;
            let chunk = Chunk { hash: *hash, size, at, bytes: bytes.into(), copy };
            if to.send_chunk(node, &chunk).await? || next >= size {
                return Ok(());
            }
            at = next;
        }
    }

    /// Copies a file to the other voters. Fails unless a majority has it.
    pub async fn replicate(&self, cluster: &dyn Host, hash: &Hash) -> Result<(), Fault> {
        let voters = cluster.voters();
        let own = cluster.number();
        let needed = voters.len() / 2 + 1;
        let mut have = usize::from(voters.contains(&own));
        let sends = voters.iter().filter(|&&node| node != own).map(|&node| self.send(cluster, node, hash));
        let mut last = None;
        for sent in futures::future::join_all(sends).await {
            match sent {
                Ok(()) => have += 1,
                Err(fault) => last = Some(fault),
            }
        }
        if have >= needed {
            return Ok(());
        }
        let why = last.map(|fault| fault.message).unwrap_or_default();
        let message = format!("only {have} of {} nodes have the file, but {needed} are required: {why}", voters.len());
        Err(Fault { retry_after_ms: 1_000, ..Fault::new(Code::Unavailable, message) })
    }

    /// The path of a file, which is fetched from another node if this one lacks it.
    pub async fn fetch(self: &Arc<Self>, cluster: &dyn Host, hash: &Hash) -> Result<PathBuf, Fault> {
        if let Some(path) = self.find(hash) {
            return Ok(path);
        }
        let mut last = Fault::new(Code::NotFound, "no node has the file");
        for node in cluster.others() {
            match self.fetch_from(cluster, node, hash).await {
                Ok(()) => return Ok(self.path(hash)),
                Err(fault) => last = fault,
            }
        }
        Err(last)
    }

    async fn fetch_from(self: &Arc<Self>, cluster: &dyn Host, node: u32, hash: &Hash) -> Result<(), Fault> {
        let mut incoming = self.begin()?;
        loop {
            let request = ChunkRequest { hash: *hash, at: incoming.bytes };
            let (size, bytes) = cluster.fetch_chunk(node, &request).await?;
            if size > FILE_BYTES_MAX || (bytes.is_empty() && incoming.bytes < size) {
                return Err(Fault::new(Code::Internal, format!("node {node} sent no data for the file")));
            }
            incoming = on_disk(move || incoming.write(&bytes).map(|()| incoming).map_err(failed)).await?;
            if incoming.bytes >= size {
                break;
            }
        }
        if <Hash>::from(incoming.hash.clone().finalize()) != *hash {
            return Err(Fault::new(
                Code::Internal,
                format!("node {node} sent a file that does not match the expected hash"),
            ));
        }
        let store = self.clone();
        on_disk(move || store.finish(incoming).map(drop)).await
    }

    /// Deletes files that are not in `named`, except new ones. `life`: how long uploads are kept.
    pub fn sweep(&self, named: &BTreeSet<Hash>, life: Duration) -> io::Result<()> {
        let new = UNNAMED_LIFE.min(life);
        for entry in fs::read_dir(&self.folder)? {
            let entry = entry?;
            let name = entry.file_name();
            let hash = name.to_str().and_then(unhex);
            let age = entry.metadata()?.modified()?.elapsed().unwrap_or_default();
            if hash.is_none_or(|hash| !named.contains(&hash)) && age > new {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Marks a file as new, so that it is not swept before an object names it.
    pub fn touch(&self, hash: &Hash) {
        if let Ok(file) = OpenOptions::new().write(true).open(self.path(hash)) {
            let _ = file.set_modified(SystemTime::now());
        }
    }
}

fn digest(path: &Path) -> io::Result<Hash> {
    let mut file = File::open(path)?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 64 << 10];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hash.finalize().into()),
            read => hash.update(&buffer[..read]),
        }
    }
}

fn read_chunk(path: &Path, at: u64) -> io::Result<ChunkReply> {
    let mut file = File::open(path)?;
    let size = file.metadata()?.len();
    file.seek(SeekFrom::Start(at))?;
    let mut bytes = Vec::new();
    file.take(CHUNK_BYTES as u64).read_to_end(&mut bytes)?;
    Ok((size, bytes))
}

/// Runs work that waits for the disk.
pub async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> Result<T, Fault> + Send + 'static) -> Result<T, Fault> {
    let panicked = |_| Err(Fault::new(Code::Internal, "cannot process an uploaded file: see the node's log"));
    tokio::task::spawn_blocking(work).await.unwrap_or_else(panicked)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn store() -> (tempfile::TempDir, Sandboxes) {
        let folder = tempfile::tempdir().unwrap();
        let store = Sandboxes::open(folder.path().join("s")).unwrap();
        (folder, store)
    }

    fn keep(store: &Sandboxes, bytes: &[u8]) -> Hash {
        let mut incoming = store.begin().unwrap();
        incoming.write(bytes).unwrap();
        store.finish(incoming).unwrap()
    }

    fn chunk(hash: Hash, at: u64, bytes: &[u8], size: u64) -> Chunk {
        Chunk { hash, size, at, bytes: Bytes::copy_from_slice(bytes), copy: 1 }
    }

    #[test]
    fn a_file_is_found_by_its_hash() {
        let (_folder, store) = store();
        let hash = keep(&store, b"hello");
        assert_eq!(fs::read(store.find(&hash).unwrap()).unwrap(), b"hello");
        assert_eq!(unhex(&hex(&hash)), Some(hash));
        drop(store.begin().unwrap());
        assert_eq!(fs::read_dir(&store.folder).unwrap().count(), 1, "unfinished uploads are removed");
        assert_eq!((unhex("x"), unhex(&"é".repeat(32))), (None, None));
    }

    #[test]
    fn chunks_make_a_file_only_if_in_order_and_undamaged() {
        let ((_a, from), (_b, to)) = (store(), store());
        let hash = keep(&from, b"hello world");
        assert!(to.take_now(&chunk(hash, 3, b"lo", 11)).is_err(), "the first chunk is missing");
        to.take_now(&chunk(hash, 0, b"hello ", 11)).unwrap();
        assert!(to.take_now(&chunk(hash, 5, b"x", 11)).is_err());
        assert!(to.take_now(&chunk(hash, 6, b"worlds", 11)).is_err(), "beyond the end");
        to.take_now(&chunk(hash, 6, b"world", 11)).unwrap();
        assert!(to.find(&hash).is_some());
        let other = keep(&from, b"other");
        assert!(to.take_now(&chunk(other, 0, b"wrong", 5)).is_err());
        assert!(to.find(&other).is_none());
        assert!(to.take_now(&chunk(other, 0, b"", u64::MAX)).is_err());
        let full = to.unless(|| Some("the disk is full".into()));
        let refused = [full.begin().err(), full.take_now(&chunk(other, 0, b"other", 5)).err()];
        assert!(
            refused.iter().flatten().all(|fault| fault.message == "the disk is full") && full.find(&hash).is_some()
        );
    }

    #[test]
    fn old_files_without_a_name_are_deleted() {
        let (_folder, store) = store();
        let (old, named, new) = (keep(&store, b"old"), keep(&store, b"named"), keep(&store, b"new"));
        for hash in [&old, &named] {
            let file = OpenOptions::new().write(true).open(store.path(hash)).unwrap();
            file.set_modified(SystemTime::now() - 2 * UNNAMED_LIFE).unwrap();
        }
        store.sweep(&[named].into(), 9 * UNNAMED_LIFE).unwrap();
        assert_eq!([old, named, new].map(|hash| store.find(&hash).is_some()), [false, true, true]);
    }
}
