//! This node, as the crates `moso-uploads` and `moso-panda` see it.

use crate::coordination::dispatch::Dispatcher;
use crate::coordination::router::Router;
use crate::local_shards::calls::Keep;
use crate::serve::api::jobs::JobsApi;
use crate::serve::identity::Guard;
use crate::shared_state::NodeState;
use bytes::Bytes;
use moso_queue::Fault;
use moso_queue::records::blob::Blob;
use moso_uploads::{Chunks, Host};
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
    fn now_ms(&self) -> u64 {
        self.node_state().clock.wall_ms()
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
}
