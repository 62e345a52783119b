//! Files that the cluster keeps, by name. They are blobs of the data shards.

use crate::disk::{Incoming, Sandboxes, on_disk};
use crate::host::{Chunks, Host};
use crate::limits::{JOB_UPLOADS_MAX, UPLOADS_MAX, WAITING_MAX};
use crate::slots::Slots;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use moso_proto::Code;
use moso_queue::Fault;
use moso_queue::base::limits::NAME_BYTES_MAX;
use moso_queue::records::blob::{Blob, CHUNK_BYTES};
use std::fs::File;
use std::io::{self, Read as _};
use std::sync::Arc;
use std::time::Duration;

/// The cluster's files, as one node reaches them.
pub struct Uploads {
    host: Arc<dyn Host>,
    pub(crate) sandboxes: Arc<Sandboxes>,
    pub(crate) slots: Slots,
    /// How long a file stays that no task needs.
    pub life: Duration,
}

#[derive(Clone, Debug)]
pub struct StoredFile {
    pub name: String,
    pub user: String,
    pub bytes: u64,
    pub expires_ms: u64,
    /// The task for which it was kept; 0: none.
    pub task: u64,
    /// The hash of an upload, or what a name without content stands for.
    pub note: String,
    blob: Blob,
}

pub enum Content {
    None,
    Bytes(Bytes),
    File(Incoming),
}

/// How a file is stored.
pub struct Naming<'a> {
    pub name: &'a str,
    pub user: &'a str,
    pub note: &'a str,
    pub task: u64,
    /// Otherwise another user's file of this name is refused, unless it has the same note.
    pub replaces_foreign: bool,
}

impl<'a> Naming<'a> {
    pub fn new(name: &'a str, user: &'a str, note: &'a str) -> Self {
        Naming { name, user, note, task: 0, replaces_foreign: false }
    }
}

impl From<Blob> for StoredFile {
    fn from(blob: Blob) -> Self {
        let (name, user, note) = (blob.name.to_string(), blob.owner.to_string(), blob.note.to_string());
        StoredFile { name, user, bytes: blob.bytes, expires_ms: blob.expires_ms, task: blob.task, note, blob }
    }
}

impl StoredFile {
    /// The shards whose tasks may have been submitted with it.
    pub fn shards(&self) -> &[u16] {
        &self.blob.shards
    }

    /// Whether it was submitted with a workflow that may still need it.
    pub fn is_submitted(&self) -> bool {
        !self.blob.shards.is_empty()
    }
}

/// A new value for [`Blob::content`].
pub fn new_content(now_ms: u64) -> [u8; 16] {
    let mut content = rand::random::<[u8; 16]>();
    content[..6].copy_from_slice(&now_ms.to_be_bytes()[2..]);
    content
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
}

fn unreadable(error: io::Error) -> Fault {
    Fault::new(Code::Internal, format!("this node cannot read the file: {error}"))
}

/// Reads at most `bytes` bytes of a file, chunk by chunk.
fn chunks_of(file: File, bytes: u64) -> Chunks {
    let next = |mut file: io::Take<File>| {
        on_disk(move || {
            let mut chunk = Vec::new();
            (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk).map_err(unreadable)?;
            Ok((!chunk.is_empty()).then(|| (Bytes::from(chunk), file)))
        })
    };
    stream::try_unfold(file.take(bytes), next).boxed()
}

impl Uploads {
    pub fn new(host: Arc<dyn Host>, sandboxes: Arc<Sandboxes>, life: Duration) -> Self {
        Uploads { host, sandboxes, slots: Slots::new(UPLOADS_MAX, WAITING_MAX, JOB_UPLOADS_MAX), life }
    }

    pub fn life_ms(&self) -> u64 {
        self.life.as_millis() as u64
    }

    pub async fn stored(&self, name: &str) -> Result<Option<StoredFile>, Fault> {
        if !is_name(name) {
            return Ok(None);
        }
        Ok(self.host.blob(name).await?.map(StoredFile::from))
    }

    fn new_blob(&self, naming: &Naming<'_>, bytes: u64) -> Blob {
        let (name, owner, note) = (naming.name.into(), naming.user.into(), naming.note.into());
        let now_ms = self.host.now_ms();
        let (content, expires_ms) = (new_content(now_ms), now_ms + self.life_ms());
        Blob { name, owner, content, bytes, expires_ms, shards: Vec::new(), task: naming.task, note }
    }

    /// Adds or replaces a file. When this returns, a majority has it on disk.
    pub async fn store(&self, naming: Naming<'_>, content: Content) -> Result<StoredFile, Fault> {
        let (bytes, chunks) = match content {
            Content::None => (0, stream::empty().boxed()),
            Content::File(file) => (file.bytes, chunks_of(file.open()?, file.bytes)),
            Content::Bytes(all) => {
                let chunks: Vec<_> = all.chunks(CHUNK_BYTES).map(|chunk| Ok(all.slice_ref(chunk))).collect();
                (all.len() as u64, stream::iter(chunks).boxed())
            }
        };
        let blob = self.new_blob(&naming, bytes);
        self.host.put_blob(blob.clone(), chunks, naming.replaces_foreign).await?;
        Ok(blob.into())
    }

    /// Keeps a file for a further while, and until a task has ended. `None`: there is no such file.
    pub async fn renew(&self, name: &str, task: Option<u64>) -> Result<Option<StoredFile>, Fault> {
        if !is_name(name) {
            return Ok(None);
        }
        Ok(self.host.keep_blob(name, self.life_ms() / 2, task).await?.map(StoredFile::from))
    }

    pub async fn remove(&self, file: StoredFile) -> Result<(), Fault> {
        self.host.delete_blob(file.blob).await
    }

    /// Reads at most `bytes` bytes of a file, from the offset `at`.
    pub fn open(&self, StoredFile { blob, .. }: StoredFile, at: u64, bytes: u64) -> Chunks {
        let (size, end) = (CHUNK_BYTES as u64, at.saturating_add(bytes).min(blob.bytes));
        let (node, numbers) = (self.host.clone(), if at < end { at / size..end.div_ceil(size) } else { 0..0 });
        let read = move |n: u64| {
            let (node, blob) = (node.clone(), blob.clone());
            async move {
                let chunk = node.read_blob(&blob, n as u32).await?;
                let within = |offset: u64| (offset.saturating_sub(n * size) as usize).min(chunk.len());
                Ok(chunk.slice(within(at)..within(end)))
            }
        };
        stream::iter(numbers).map(read).buffered(2).boxed()
    }
}
