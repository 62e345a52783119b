//! This node, as the crates `moso-uploads` and `moso-panda` see it.

use crate::cluster::dispatch::Dispatcher;
use crate::cluster::router::Router;
use crate::node_state::NodeState;
use crate::serve::api::jobs::JobsApi;
use crate::serve::identity::Guard;
use crate::shards::calls::{Keep, MetaQueryCall};
use bytes::Bytes;
use moso_queue::Fault;
use moso_queue::meta::{MetaCommand, MetaView, Object};
use moso_queue::records::blob::Blob;
use moso_uploads::{Chunk, ChunkReply, ChunkRequest, Chunks, Host};
use std::sync::Arc;

pub struct ThisNode {
    pub router: Arc<Router>,
    pub dispatcher: Arc<Dispatcher>,
    pub jobs: JobsApi,
    pub guard: Arc<Guard>,
}

impl ThisNode {
    pub(super) fn node_state(&self) -> &NodeState {
        &self.router.node_state
    }
}

#[moso_async_impl::async_impl]
impl Host for ThisNode {
    fn view(&self) -> Arc<MetaView> {
        self.node_state().meta.load_full()
    }

    fn now_ms(&self) -> u64 {
        self.node_state().clock.wall_ms()
    }

    async fn has_steps(&self) -> bool {
        self.router.has_steps().await
    }

    async fn blob(&self, name: &str) -> Result<Option<Blob>, Fault> {
        self.router.blob(name).await
    }

    async fn put_blob(&self, blob: Blob, chunks: Chunks, replaces_foreign: bool) -> Result<(), Fault> {
        self.router.put_blob(blob, chunks, replaces_foreign).await
    }

    async fn read_blob(&self, blob: &Blob, chunk: u32) -> Result<Bytes, Fault> {
        self.router.read_blob(blob, chunk).await
    }

    async fn keep_blob(&self, name: &str, for_ms: u64, task: Option<u64>) -> Result<Option<Blob>, Fault> {
        self.router.keep_blob(name, Keep { for_ms, task, ..Keep::default() }).await
    }

    async fn delete_blob(&self, blob: Blob) -> Result<(), Fault> {
        self.router.delete_blob(blob).await
    }

    async fn object(&self, kind: &str, name: &str) -> Result<Option<Object>, Fault> {
        let found = self.router.meta_query(&MetaQueryCall::Get { kind: kind.into(), name: name.into() }).await?;
        Ok(found.into_iter().find(|object| !object.json.is_empty()))
    }

    async fn change(&self, command: MetaCommand) -> Result<(), Fault> {
        self.router.meta_command(command.encode().into()).await.map(drop)
    }

    fn number(&self) -> u32 {
        self.node_state().node
    }

    fn voters(&self) -> Vec<u32> {
        self.node_state().meta.voters().to_vec()
    }

    fn others(&self) -> Vec<u32> {
        self.router.peers.others()
    }

    async fn send_chunk(&self, node: u32, chunk: &Chunk) -> Result<bool, Fault> {
        self.router.send(node, 0, chunk).await
    }

    async fn fetch_chunk(&self, node: u32, request: &ChunkRequest) -> Result<ChunkReply, Fault> {
        self.router.send(node, 0, request).await.map(|part| (part.size, part.bytes.into()))
    }
}
