//! What this crate needs of the node that it runs in.

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use moso_queue::Fault;
use moso_queue::records::blob::Blob;

/// The content of a file, in order.
pub type Chunks = BoxStream<'static, Result<Bytes, Fault>>;

/// SHA-256 of a file's content.
pub type Hash = [u8; 32];

/// A node of the cluster.
#[async_trait]
pub trait Host: Send + Sync {
    /// Unix time, ms.
    fn now_ms(&self) -> u64;

    async fn blob(&self, name: &str) -> Result<Option<Blob>, Fault>;

    /// Adds or replaces a blob. Another owner's blob with another note is refused, unless `replaces_foreign`.
    async fn put_blob(&self, blob: Blob, chunks: Chunks, replaces_foreign: bool) -> Result<(), Fault>;

    async fn read_blob(&self, blob: &Blob, chunk: u32) -> Result<Bytes, Fault>;

    /// Keeps a blob for at least this long, and for a task. `None`: there is no such blob.
    async fn keep_blob(&self, name: &str, for_ms: u64, task: Option<u64>) -> Result<Option<Blob>, Fault>;

    async fn delete_blob(&self, blob: Blob) -> Result<(), Fault>;
}
