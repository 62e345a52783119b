//! Passes each call from another node to the part of this node that answers it.

use super::Calls;
use crate::local_shards::calls::GetBody;
use crate::local_shards::calls::{
    GetLoad, GetNodes, GetOffers, KnownNodes, ListWorkers, MetaQueryCall, Propose, ProposeAll, ProposeMeta,
    ProposeResult, Receive, SnapshotChunk,
};
use crate::local_shards::local::HEARTBEAT_PATIENCE;
use crate::local_shards::query::ShardCall;
use crate::local_shards::snapshot::receiver::Receiver;
use crate::local_shards::{bootstrap, query, snapshot};
use crate::model::calls::{HeartbeatBatch, HeartbeatCall};
use crate::model::encoding::unreadable;
use crate::model::rpc::Call;
use crate::shared_state::registry::StopCall;
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use moso_migrate::ChunkRequest;
use moso_proto::Code;
use moso_proto::v1::OutputRequest;
use moso_queue::Fault;
use moso_queue::base::limits::RESULTS_MAX;
use moso_queue::dispatch::caps::QuotaCall;
use moso_queue::records::command::Command;
use std::sync::atomic::Ordering;

/// The addressee of a call.
pub(super) struct Incoming<'a> {
    pub node: &'a Calls,
    pub shard: u16,
}

type EncodedReply<'a> = BoxFuture<'a, Result<Bytes, Fault>>;

impl<'a, C: Answer> Receive<C, EncodedReply<'a>> for Incoming<'a> {
    fn receive(self, call: C) -> EncodedReply<'a> {
        Box::pin(async move { call.answer(self.node, self.shard).await.map(|reply| C::encode_reply(&reply)) })
    }
}

trait Answer: Call {
    fn answer(self, node: &Calls, shard: u16) -> impl Future<Output = Result<Self::Reply, Fault>> + Send;
}

impl<C: ShardCall> Answer for C {
    async fn answer(self, node: &Calls, shard: u16) -> Result<Self::Reply, Fault> {
        query::run(&node.local, shard, self).await
    }
}

impl Answer for Propose {
    async fn answer(self, node: &Calls, shard: u16) -> Result<Self::Reply, Fault> {
        // A malformed command would stop the shard when it is applied.
        Command::decode(self.0.clone())
            .map_err(|e| Fault::new(Code::Internal, format!("another node's command: {e}")))?;
        node.local.command(shard, self.0).await
    }
}

impl Answer for ProposeAll {
    async fn answer(self, node: &Calls, _: u16) -> Result<Self::Reply, Fault> {
        if self.commands.len() > RESULTS_MAX {
            return Err(unreadable(format!("it has {} commands, but the limit is {RESULTS_MAX}", self.commands.len())));
        }
        Ok(join_all(self.commands.into_iter().map(|(shard, command)| Propose(command).answer(node, shard))).await)
    }
}

impl Answer for ProposeResult {
    async fn answer(self, node: &Calls, shard: u16) -> Result<Self::Reply, Fault> {
        let result = match Command::decode(self.0) {
            Ok(Command::Results { session: 0, mut results }) if results.len() == 1 => results.remove(0),
            _ => return Err(Fault::new(Code::Internal, "cannot decode a result from another node")),
        };
        node.local.result(shard, result).await
    }
}

impl Answer for HeartbeatCall {
    async fn answer(self, node: &Calls, shard: u16) -> Result<Self::Reply, Fault> {
        Ok(node.local.heartbeat(shard, self).await)
    }
}

impl Answer for HeartbeatBatch {
    async fn answer(self, node: &Calls, _: u16) -> Result<Self::Reply, Fault> {
        Ok(node.local.heartbeats(self, HEARTBEAT_PATIENCE).await)
    }
}

impl Answer for QuotaCall {
    async fn answer(self, node: &Calls, shard: u16) -> Result<Self::Reply, Fault> {
        Ok(node.local.quota(shard, self).await)
    }
}

impl Answer for ProposeMeta {
    async fn answer(self, node: &Calls, _: u16) -> Result<Self::Reply, Fault> {
        node.local.meta_command(self.0).await
    }
}

impl Answer for MetaQueryCall {
    async fn answer(self, node: &Calls, _: u16) -> Result<Self::Reply, Fault> {
        query::run_meta(&node.local, self).await
    }
}

impl Answer for GetOffers {
    async fn answer(self, node: &Calls, _: u16) -> Result<Self::Reply, Fault> {
        Ok(node.local.node_state.workers(self.queue))
    }
}

impl Answer for GetLoad {
    async fn answer(self, node: &Calls, _: u16) -> Result<Self::Reply, Fault> {
        Ok(node.local.node_state.load.report(node.local.node_state.clock.mono_us()))
    }
}

impl Answer for ListWorkers {
    async fn answer(self, node: &Calls, _: u16) -> Result<Self::Reply, Fault> {
        Ok(node.local.node_state.worker_page(self.queue, self.limit))
    }
}

impl Answer for StopCall {
    async fn answer(self, node: &Calls, _: u16) -> Result<Self::Reply, Fault> {
        Ok(node.local.node_state.dispatch.registry().stop(&self, &node.sessions))
    }
}

impl Answer for OutputRequest {
    async fn answer(self, node: &Calls, _: u16) -> Result<Self::Reply, Fault> {
        node.sessions.read_output(self).await
    }
}

impl Answer for GetNodes {
    async fn answer(self, node: &Calls, _: u16) -> Result<Self::Reply, Fault> {
        let meta = node.local.node_state.meta.load();
        let addresses = meta.nodes().iter().map(|(id, known)| (*id, known.peer.clone())).collect();
        Ok(KnownNodes { version: meta.version(), addresses })
    }
}

impl Answer for GetBody {
    async fn answer(self, node: &Calls, shard: u16) -> Result<Self::Reply, Fault> {
        crate::coordination::placement::bodies::own_copy(&node.local.node_state, shard, self.seq).await
    }
}

impl Answer for ChunkRequest {
    async fn answer(self, node: &Calls, _: u16) -> Result<Self::Reply, Fault> {
        node.migration.read(self).await
    }
}

impl Answer for snapshot::Offer {
    async fn answer(self, node: &Calls, shard: u16) -> Result<Self::Reply, Fault> {
        let node_state = &node.local.node_state;
        let replica = match shard {
            0 => bootstrap::peer_of(node_state.node),
            _ => node_state.shard(shard).map_or(0, |slot| slot.local.load(Ordering::Acquire)),
        };
        with_receiver(node, shard, move |receiver| receiver.offer(shard, replica, self)).await
    }
}

impl Answer for SnapshotChunk {
    async fn answer(self, node: &Calls, shard: u16) -> Result<Self::Reply, Fault> {
        with_receiver(node, shard, move |receiver| receiver.chunk(shard, self.head, &self.bytes)).await
    }
}

impl Answer for snapshot::Done {
    async fn answer(self, node: &Calls, shard: u16) -> Result<Self::Reply, Fault> {
        with_receiver(node, shard, move |receiver| receiver.done(shard, &self)).await
    }
}

/// Handles a part of a snapshot, on a thread that may wait for the disk.
async fn with_receiver<T: Send + 'static>(
    node: &Calls,
    shard: u16,
    work: impl FnOnce(&Receiver) -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    let receiver = node.receiver.clone();
    tokio::task::spawn_blocking(move || work(&receiver)).await.unwrap_or_else(|_| Err(Fault::not_leader(shard)))
}
