//! What this crate needs of the node that it runs in.

use crate::folder::{ChunkRequest, UploadPart};
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use moso_proto::{TaskId, v1};
use moso_queue::Fault;
use moso_queue::meta::{MetaCommand, MetaView, Object};
use moso_queue::records::blob::Blob;
use moso_queue::records::notice::Notices;
use std::sync::Arc;

/// A node of the cluster.
#[async_trait]
pub trait Host: Send + Sync {
    /// The meta group's state, as far as this node has applied it.
    fn view(&self) -> Arc<MetaView>;

    /// Unix time, ms.
    fn now_ms(&self) -> u64;

    fn number(&self) -> u32;

    fn leads_meta(&self) -> bool;

    /// Reads an object at the meta group's leader.
    async fn object(&self, kind: &str, name: &str) -> Result<Option<Object>, Fault>;

    /// Reads all objects of a kind at the meta group's leader.
    async fn objects(&self, kind: &str) -> Result<Vec<Object>, Fault>;

    async fn change(&self, command: MetaCommand) -> Result<(), Fault>;

    async fn has_blob(&self, name: &str) -> Result<bool, Fault>;

    /// Adds a blob, whole or not at all, unless one of this name exists.
    async fn adopt_blob(&self, blob: Blob, chunks: BoxStream<'_, Result<Bytes, Fault>>) -> Result<(), Fault>;

    async fn task(&self, task: TaskId) -> Result<v1::TaskView, Fault>;

    /// Gives a task these notifications, unless its shard already has some for it.
    async fn adopt_notices(&self, task: TaskId, notices: Notices) -> Result<(), Fault>;

    /// Calls [`Migration::read`](crate::Migration::read) on another node.
    async fn read_from(&self, node: u32, request: ChunkRequest) -> Result<UploadPart, Fault>;
}
