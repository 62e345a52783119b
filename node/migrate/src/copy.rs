//! Copies an old file into a blob, from any node that has it.

use crate::folder::{ChunkRequest, Folder, UploadPart};
use crate::host::Host;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use moso_proto::Code;
use moso_queue::Fault;
use moso_queue::records::blob::Blob;
use moso_uploads::{Hash, hex, new_content};
use sha2::{Digest as _, Sha256};

/// When a caller should try again while a node is down, ms.
const RETRY_AFTER_MS: u32 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copied {
    /// The shard has a blob of this name.
    Yes,
    /// Every node has answered that it has no intact copy.
    Lost,
}

/// Stores a blob unless one of its name exists. `hash` names its content, if it has any.
pub async fn copy(host: &dyn Host, folder: &Folder, blob: Blob, hash: Option<Hash>) -> Result<Copied, Fault> {
    if host.has_blob(&blob.name).await? {
        return Ok(Copied::Yes);
    }
    let Some(hash) = hash else {
        let blob = Blob { content: new_content(host.now_ms()), ..blob };
        return host.adopt_blob(blob, stream::empty().boxed()).await.map(|()| Copied::Yes);
    };
    let mut nodes: Vec<u32> = host.view().nodes().keys().copied().collect();
    nodes.sort_by_key(|&node| node != host.number());
    let mut unreadable = None;
    for node in nodes {
        match (Source { host, folder, node, hash }).copy(blob.clone()).await {
            Ok(()) => return Ok(Copied::Yes),
            Err(Failure::Absent) => {}
            Err(Failure::Damaged) => tracing::warn!(node, file = hex(&hash), "a copy of an old upload is damaged"),
            Err(Failure::Source(fault)) => unreadable = Some((node, fault)),
            Err(Failure::Shard(fault)) => return Err(fault),
        }
    }
    let Some((node, fault)) = unreadable else { return Ok(Copied::Lost) };
    let why = match fault.code.is_retryable() {
        true => "does not answer: start it, or remove it from the cluster".to_owned(),
        false => fault.message,
    };
    let message = format!("the upload {} may exist only on node {node}, which {why}", blob.name);
    Err(Fault { retry_after_ms: RETRY_AFTER_MS, ..Fault::new(Code::Unavailable, message) })
}

enum Failure {
    Absent,
    Damaged,
    Source(Fault),
    Shard(Fault),
}

/// One node's copy of a file.
struct Source<'a> {
    host: &'a dyn Host,
    folder: &'a Folder,
    node: u32,
    hash: Hash,
}

/// How far a copy has been read.
#[derive(Default)]
struct Progress {
    at: u64,
    digest: Sha256,
    failure: Option<Failure>,
}

impl Source<'_> {
    async fn read(&self, at: u64) -> Result<UploadPart, Failure> {
        let request = ChunkRequest { hash: self.hash, at };
        let part = match self.node == self.host.number() {
            true => self.folder.read(request).await,
            false => self.host.read_from(self.node, request).await,
        };
        part.map_err(|fault| if fault.code == Code::NotFound { Failure::Absent } else { Failure::Source(fault) })
    }

    async fn copy(&self, blob: Blob) -> Result<(), Failure> {
        let size = self.read(0).await?.size;
        let mut progress = Progress::default();
        if size == 0 {
            self.check(&progress)?;
        }
        let chunks = stream::try_unfold(&mut progress, |progress| self.next(progress, size)).boxed();
        let blob = Blob { content: new_content(self.host.now_ms()), bytes: size, ..blob };
        let stored = self.host.adopt_blob(blob, chunks).await;
        stored.map_err(|fault| progress.failure.unwrap_or(Failure::Shard(fault)))
    }

    async fn next<'p>(
        &self,
        progress: &'p mut Progress,
        size: u64,
    ) -> Result<Option<(Bytes, &'p mut Progress)>, Fault> {
        if progress.at >= size {
            return Ok(None);
        }
        match self.chunk(progress, size).await {
            Ok(bytes) => Ok(Some((bytes, progress))),
            Err(failure) => {
                progress.failure = Some(failure);
                Err(Fault::new(Code::Unavailable, "cannot read an old upload"))
            }
        }
    }

    /// The last chunk completes the blob, so it is withheld unless the whole file has the right hash.
    async fn chunk(&self, progress: &mut Progress, size: u64) -> Result<Bytes, Failure> {
        let UploadPart { bytes, .. } = self.read(progress.at).await?;
        progress.at += bytes.len() as u64;
        progress.digest.update(&bytes);
        if progress.at >= size || bytes.is_empty() {
            self.check(progress)?;
        }
        Ok(bytes)
    }

    fn check(&self, progress: &Progress) -> Result<(), Failure> {
        if Hash::from(progress.digest.clone().finalize()) == self.hash { Ok(()) } else { Err(Failure::Damaged) }
    }
}
