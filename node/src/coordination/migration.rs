//! This node, as the crate `moso-migrate` sees it.

use super::blobs::Storing;
use super::router::Router;
use super::successors::{locate, read};
use crate::local_shards::calls::{AdoptNotices, MetaQueryCall};
use bytes::Bytes;
use futures::stream::BoxStream;
use moso_migrate::{ChunkRequest, Host, UploadPart};
use moso_proto::{TaskId, v1};
use moso_queue::Fault;
use moso_queue::meta::{MetaCommand, MetaView, Object};
use moso_queue::records::blob::Blob;
use moso_queue::records::notice::Notices;
use std::sync::Arc;

/// Runs until the node stops.
pub async fn run(router: Arc<Router>) {
    router.migration.run(&*router).await;
    std::future::pending().await
}

#[moso_async_impl::async_impl]
impl Host for Router {
    fn view(&self) -> Arc<MetaView> {
        self.node_state.meta.load_full()
    }

    fn now_ms(&self) -> u64 {
        self.node_state.clock.wall_ms()
    }

    fn number(&self) -> u32 {
        self.node_state.node
    }

    fn leads_meta(&self) -> bool {
        self.node_state.meta.leader() == self.node_state.node
    }

    async fn object(&self, kind: &str, name: &str) -> Result<Option<Object>, Fault> {
        Router::object(self, kind, name).await
    }

    async fn objects(&self, kind: &str) -> Result<Vec<Object>, Fault> {
        self.meta_query(&MetaQueryCall::List { kind: kind.into() }).await
    }

    async fn change(&self, command: MetaCommand) -> Result<(), Fault> {
        self.meta_command(command.encode().into()).await.map(drop)
    }

    async fn has_blob(&self, name: &str) -> Result<bool, Fault> {
        Ok(self.blob_in_shard(name).await?.is_some())
    }

    async fn adopt_blob(&self, blob: Blob, chunks: BoxStream<'_, Result<Bytes, Fault>>) -> Result<(), Fault> {
        self.store_blob(blob, chunks, Storing::Adopt).await
    }

    async fn task(&self, task: TaskId) -> Result<v1::TaskView, Fault> {
        read(self, locate(task.0)).await
    }

    async fn adopt_notices(&self, task: TaskId, notices: Notices) -> Result<(), Fault> {
        self.write(locate(task.0).0, &AdoptNotices { notices }).await
    }

    async fn read_from(&self, node: u32, request: ChunkRequest) -> Result<UploadPart, Fault> {
        self.send(node, 0, &request).await
    }
}
