//! The encoding of hints. Nodes send them many times a second, so it is compact and has no field names.

use super::hints::{NodeHints, PlacesSeen, WorkerSignal};
use bytes::Bytes;
use moso_proto::view::Rejected;
use moso_queue::dispatch::hints::QueueHint;
use moso_queue::dispatch::usage::ByUser;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub enum HintFrame {
    Hints(Box<NodeHints>),
    /// Queues whose work has changed, in shards led by the sender.
    Work(Vec<(u16, QueueHint)>),
    Signals(Vec<WorkerSignal>),
    /// The calls that the sender rejected most often.
    Rejected(Vec<Rejected>),
    /// Live jobs of users with a cap on them, in shards led by the sender.
    Live(ByUser),
    /// Lease requests that wait at the sender, by queue.
    Waiting(Vec<(u32, u64)>),
    Places(PlacesSeen),
    /// The sender has given a job to the queue or machine whose exclusion has this name.
    Probed(String),
}

impl HintFrame {
    pub fn encode(&self) -> Bytes {
        postcard::to_vec(self).expect("numbers and texts encode into memory").into()
    }

    /// `None`: the frame is malformed, and must be ignored.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}
