//! Handles what other nodes send: Raft messages for the reactors, calls for the leaders on this node, and hints.

mod answers;

use crate::coordination::hints;
use crate::local_shards::calls;
use crate::local_shards::gather::{STRAGGLER_WAIT, gather};
use crate::local_shards::local::LocalShards;
use crate::local_shards::mailbox::{Mailbox, reactor_of};
use crate::local_shards::snapshot::receiver::Receiver;
use crate::model::hint_frame::HintFrame;
use crate::model::lease;
use crate::model::rpc::{Call as _, encode_fault};
use crate::net::peer::{ANSWER_OK, PeerHandler};
use crate::shared_state::rejections::Rejections;
use crate::shared_state::sessions::Sessions;
use answers::Incoming;
use bytes::Bytes;
use moso_migrate::Migration;
use moso_proto::v1::OutputRequest;
use moso_queue::Fault;
use moso_queue::records::command::is_submission;
use moso_shard::wire;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use tokio::runtime::Handle;

/// Messages up to this size are copied out of larger frames.
const COPY_BYTES_MAX: usize = 32 << 10;

pub struct Calls {
    pub local: Arc<LocalShards>,
    pub receiver: Arc<Receiver>,
    pub migration: Arc<Migration>,
    pub sessions: Arc<Sessions>,
}

pub struct Handler {
    pub mailboxes: Vec<Arc<Mailbox>>,
    pub sessions: Arc<Sessions>,
    /// Stores the rejections that other nodes report.
    pub rejections: Arc<Rejections>,
    pub calls: Arc<Calls>,
    /// The threads that serve clients.
    pub api: Handle,
}

impl PeerHandler for Handler {
    fn raft(&self, from: u32, messages: Vec<(u16, Bytes)>) {
        // A bit for each reactor. Beyond 64 they share bits, and some wake in vain.
        let mut woken = 0u64;
        let large = messages.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() > COPY_BYTES_MAX;
        for (shard, bytes) in messages {
            // The log's cache keeps small messages. As slices, they would keep large frames in memory.
            let bytes = if large && bytes.len() <= COPY_BYTES_MAX { Bytes::copy_from_slice(&bytes) } else { bytes };
            let Ok(message) = wire::decode_message(bytes) else {
                metrics::counter!("moso_raft_messages_malformed_total").increment(1);
                continue;
            };
            // A node may only send messages of its own replicas.
            if moso_proto::shards::node_of(message.from) != from {
                metrics::counter!("moso_raft_messages_refused_total").increment(1);
                continue;
            }
            let reactor = reactor_of(shard, self.mailboxes.len());
            self.mailboxes[reactor].message(shard, message);
            woken |= 1 << (reactor % 64);
        }
        for (_, mailbox) in self.mailboxes.iter().enumerate().filter(|(at, _)| woken >> (at % 64) & 1 == 1) {
            mailbox.wake();
        }
    }

    fn call(&self, _from: u32, shard: u16, kind: u8, body: Bytes) -> Pin<Box<dyn Future<Output = (u8, Bytes)> + Send>> {
        let calls = self.calls.clone();
        Box::pin(async move {
            match calls.answer(shard, kind, body).await {
                Ok(body) => (ANSWER_OK, body),
                Err(fault) => encode_fault(&fault),
            }
        })
    }

    /// Like in a shard's inbox, waiting submissions must not keep out heartbeats and results of running jobs.
    fn calls_percent(&self, kind: u8, body: &Bytes) -> usize {
        match kind {
            calls::Propose::KIND if is_submission(body) => 50,
            lease::KIND => 70,
            _ if calls::is_read_or_write(kind) || kind == OutputRequest::KIND => 85,
            _ => 100,
        }
    }

    /// One thread reads all replication, so it leaves the work of clients to the threads that would have done it here.
    /// Heartbeats stay, so that they do not queue behind a flood of clients.
    fn runtime_for(&self, kind: u8) -> Option<&Handle> {
        let is_work = matches!(kind, lease::KIND | calls::Propose::KIND | calls::ProposeAll::KIND);
        (is_work || calls::is_read_or_write(kind)).then_some(&self.api)
    }

    fn hints(&self, from: u32, body: Bytes) {
        let node_state = &self.calls.local.node_state;
        match HintFrame::decode(&body) {
            Some(HintFrame::Hints(told)) => hints::receive(node_state, from, *told),
            Some(HintFrame::Work(updates)) => hints::receive_updates(node_state, from, &updates),
            Some(HintFrame::Signals(signals)) => signals.iter().for_each(|signal| {
                self.sessions.tell(signal);
            }),
            Some(HintFrame::Rejected(rows)) => self.rejections.heard(from, rows),
            Some(HintFrame::Live(jobs)) => node_state.accounting.live().heard(from, jobs),
            Some(HintFrame::Waiting(requests)) => node_state.dispatch.offers().heard(from, requests),
            Some(HintFrame::Places(seen)) => node_state.dispatch.places().heard(from, seen, node_state.clock.mono_ms()),
            Some(HintFrame::Probed(name)) => node_state.dispatch.places().probed(name, node_state.clock.mono_ms()),
            None => metrics::counter!("moso_hints_malformed_total").increment(1),
        }
    }

    fn connection_lost(&self, node: u32) {
        self.mailboxes.iter().for_each(|mailbox| mailbox.unreachable(node));
    }
}

impl Calls {
    async fn answer(&self, shard: u16, kind: u8, body: Bytes) -> Result<Bytes, Fault> {
        match kind {
            lease::KIND => {
                let ((query, parts), facts) = (lease::decode_parts(&body)?, self.local.node_state.facts());
                self.local.node_state.dispatch.updates().note_asked(facts.mono_ms);
                let asked =
                    parts.into_iter().map(|part| self.local.lease(part.shard, part.into_query(&query), &facts, true));
                let has_jobs = |answer: &lease::Answer| answer.as_ref().is_ok_and(|(leases, _)| !leases.is_empty());
                // The caller waits for the whole of this time.
                let answers = gather(asked.collect(), has_jobs, STRAGGLER_WAIT / 2).await.into_iter();
                Ok(lease::encode_answers(
                    answers.map(|answer| answer.unwrap_or_else(|| Err(Fault::not_leader(0)))).collect(),
                ))
            }
            _ => calls::decode(kind, body, Incoming { node: self, shard })?.await,
        }
    }
}
