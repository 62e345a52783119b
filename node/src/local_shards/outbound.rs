//! Sends messages of reactors and the log writer to other nodes and to workers.

use crate::model::hint_frame::HintFrame;
use crate::model::hints::WorkerSignal;
use crate::net::peer::Peers;
use crate::shared_state::sessions::Sessions;
use moso_proto::ShardId;
use moso_queue::records::effect::Signal;
use moso_shard::{Message, wire};
use std::sync::Arc;

/// Maximum messages to workers in one frame.
const SIGNALS_MAX: usize = 4_096;

/// Sends without blocking. Messages that do not fit are dropped, because Raft or the next heartbeat repeats them.
#[derive(Clone)]
pub struct Outbound {
    peers: Arc<Peers>,
    sessions: Arc<Sessions>,
}

impl Outbound {
    /// Messages to workers are also sent to all other nodes, because their sessions may be connected there.
    pub fn new(peers: Arc<Peers>, sessions: Arc<Sessions>) -> Self {
        Outbound { peers, sessions }
    }

    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Sends the queued messages of all shards.
    pub fn flush(&self) {
        self.peers.flush();
    }

    /// Queues a shard's messages for [`Outbound::flush`]. Returns the replicas for which one was dropped, so that Raft
    /// can be told.
    pub fn raft(&self, shard: u16, messages: impl Iterator<Item = Message>) -> Vec<u64> {
        let mut unreached = Vec::new();
        for message in messages {
            let to = moso_proto::shards::node_of(message.to);
            match wire::message_parts(&message).map(|parts| self.peers.send_raft(to, shard, parts)) {
                Ok(true) => {}
                Ok(false) => unreached.push(message.to),
                Err(error) => tracing::error!(shard, %error, "cannot encode a message"),
            }
        }
        unreached
    }

    /// Sends messages to workers about their jobs.
    pub fn signals(&self, shard: u16, signals: impl Iterator<Item = Signal>) {
        let remote: Vec<WorkerSignal> = signals
            .map(|s| WorkerSignal {
                session: s.session,
                job: ShardId(shard).id(s.seq),
                attempt: s.attempt,
                gone: s.gone,
            })
            .filter(|signal| !self.sessions.tell(signal))
            .collect();
        for chunk in remote.chunks(SIGNALS_MAX) {
            let frame = HintFrame::Signals(chunk.to_vec()).encode();
            for to in self.peers.others() {
                self.peers.send_hints(to, frame.clone());
            }
        }
    }
}
