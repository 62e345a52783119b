//! Answers the calls to a shard led here. Live state is read on the reactor once a quorum has confirmed the leader, and
//! archived state is read from the store.

mod archive;
mod blobs;
mod bulk;
mod counts;
mod homes;
mod jobs;
mod lists;
mod meta;
mod peeked;
mod schedules;
mod single;
mod tasks;
mod window;

pub use blobs::expired_blobs;
pub use jobs::awaited::job_end;
pub use jobs::batch_jobs::{BATCH_JOB_ATTEMPTS_MAX, decode_batch_job, sweep_batch_jobs};
pub use lists::order::ends_from;
pub use meta::run_meta;
pub use tasks::files::pending_outputs;
pub use tasks::workflows::{forget, kept_since_ms, outdated};

use self::archive::Archive;
use crate::local_shards::local::{LocalShards, QUERY_TIMEOUT, in_time};
use crate::model::rpc::Call;
use crate::shared_state::request::{ConfirmedState, JobRequest, Query, Request};
use futures::FutureExt;
use moso_base::limits::ROWS_READ_MAX;
use moso_proto::{Code, ShardId};
use moso_queue::Fault;
use moso_queue::meta::MetaView;
use moso_store::state::StateStore;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Maximum jobs or tasks returned by one step on the reactor, which takes about a millisecond.
const STEP_VIEWS: usize = 500;
/// Maximum jobs looked up by id in one call, because a call between nodes must finish within 5 s.
const STEP_IDS: usize = 250;
/// Maximum bytes of ended jobs in one page: they include their output, and frames between nodes are limited.
const STEP_BYTES: usize = 2 << 20;
/// Archive records examined for one page: the most that the store returns at once.
const ARCHIVE_STEP: usize = ROWS_READ_MAX;

/// Runs `f` on the shard's reactor, once a quorum has confirmed that this node still leads, and the store has everything.
pub(crate) async fn on_reactor<T: Send + 'static>(
    local: &LocalShards,
    shard: u16,
    f: impl FnOnce(ConfirmedState<'_>) -> T + Send + 'static,
) -> Result<T, Fault> {
    confirmed(local, shard, Request::Query, f).await
}

/// The same without a write, which would cost the shard much more than the read. `f` must not rely on the store alone:
/// see [`peeked`].
pub(crate) async fn peek<T: Send + 'static>(
    local: &LocalShards,
    shard: u16,
    f: impl FnOnce(ConfirmedState<'_>) -> T + Send + 'static,
) -> Result<T, Fault> {
    confirmed(local, shard, |query| Request::Own(JobRequest::Peek(query)), f).await
}

async fn confirmed<T: Send + 'static>(
    local: &LocalShards,
    shard: u16,
    request: fn(Query) -> Request,
    f: impl FnOnce(ConfirmedState<'_>) -> T + Send + 'static,
) -> Result<T, Fault> {
    let (send, answer) = oneshot::channel();
    let query = Box::new(move |snapshot: Option<ConfirmedState<'_>>| {
        let _ = send.send(snapshot.map(f));
    });
    local.request(shard, request(query))?;
    in_time(answer, QUERY_TIMEOUT, shard).await?.ok_or_else(|| Fault::not_leader(shard))
}

/// Waits until the store has everything acknowledged so far: a reactor writes its state before it serves a read.
async fn written(local: &LocalShards, shard: u16) -> Result<(), Fault> {
    on_reactor(local, shard, |_| ()).await
}

/// Runs a blocking read of the archive.
pub(crate) async fn on_disk<T: Send + 'static>(
    f: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    tokio::task::spawn_blocking(f)
        .await
        .unwrap_or_else(|_| Err(Fault::new(Code::Internal, "the archive could not be read: see the node's log")))
}

fn store_of(local: &LocalShards, shard: u16) -> Result<Arc<StateStore>, Fault> {
    local.node_state.shard(shard).and_then(|s| s.store.load_full()).ok_or_else(|| Fault::not_leader(shard))
}

/// A call that a shard's leader answers.
pub trait ShardCall: Call + Clone {
    /// Whether the reply has the names of queues or shares, which this node must then know.
    const SHOWS_NAMES: bool = false;

    fn run(self, asked: ShardQuery<'_>) -> impl Future<Output = Result<Self::Reply, Fault>> + Send;
}

pub async fn run<C: ShardCall>(local: &LocalShards, shard: u16, call: C) -> Result<C::Reply, Fault> {
    run_here(local, shard, call).await.map_err(|fault| local.node_state.retry_if_damaged(shard, fault))
}

async fn run_here<C: ShardCall>(local: &LocalShards, shard: u16, call: C) -> Result<C::Reply, Fault> {
    loop {
        let meta = local.node_state.meta_for(shard).await?;
        let asked = ShardQuery { local, shard, meta: meta.clone() };
        // Boxing keeps the futures of all callers small.
        if !C::SHOWS_NAMES {
            return call.run(asked).boxed().await;
        }
        let reply = call.clone().run(asked).boxed().await;
        // The first job of a queue may have come during the read.
        if local.node_state.shard(shard).is_none_or(|slot| !local.node_state.is_ahead_of(slot, &meta)) {
            return reply;
        }
    }
}

/// A query to a shard led here, and the objects that its reply names.
pub struct ShardQuery<'a> {
    local: &'a LocalShards,
    shard: u16,
    meta: Arc<MetaView>,
}

impl ShardQuery<'_> {
    /// Reads from the store, once it has everything acknowledged so far. That costs a write, so it is only for scans.
    async fn read_store<T: Send + 'static>(
        &self,
        read: impl FnOnce(&StateStore) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let store = store_of(self.local, self.shard)?;
        written(self.local, self.shard).await?;
        on_disk(move || read(&store)).await
    }

    fn archive(&self) -> Result<Archive, Fault> {
        Ok(Archive { store: store_of(self.local, self.shard)?, shard: ShardId(self.shard), meta: self.meta.clone() })
    }
}

fn not_found(what: &str, id: u64) -> Fault {
    Fault::new(Code::NotFound, format!("there is no {what} {id}, or it has expired from the archive or was deleted"))
}

fn damaged(error: moso_queue::Error) -> Fault {
    Fault::new(Code::Internal, error.to_string())
}

fn wrong_command(expected: &str) -> Fault {
    Fault::new(
        Code::Internal,
        format!("internal error: expected {expected} from another node, but got a different command"),
    )
}
