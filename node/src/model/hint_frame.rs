//! The encoding of hints. Nodes send them many times a second, so it is compact and has no field names.
//! A type that changes needs a new variant at the end, and its old form moves to [`compat`].

use super::compat::{hints as compat, spanless};
use super::hints::{NodeHints, PlacesSeen, WorkerSignal};
use bytes::Bytes;
use moso_proto::level;
use moso_proto::view::Rejected;
use moso_queue::dispatch::hints::QueueHint;
use moso_queue::dispatch::usage::ByUser;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub enum HintFrame {
    OldHints(Box<compat::NodeHints>),
    Signals(Vec<WorkerSignal>),
    /// The calls that the sender rejected most often.
    Rejected(Vec<Rejected>),
    /// Live jobs of users with a cap on them, in shards led by the sender.
    Live(ByUser),
    OldWork(Vec<(u16, compat::QueueHint)>),
    /// Lease requests that wait at the sender, by queue.
    Waiting(Vec<(u32, u64)>),
    /// Older nodes send these. They are ignored.
    OldTurns(Vec<compat::Turn>),
    OldPlaces(compat::PlacesSeen),
    /// The sender has given a job to the queue or machine whose exclusion has this name.
    Probed(String),
    SpanlessHints(Box<spanless::NodeHints>),
    SpanlessWork(Vec<(u16, spanless::QueueHint)>),
    Places(PlacesSeen),
    Hints(Box<NodeHints>),
    /// Queues whose work has changed, in shards led by the sender.
    Work(Vec<(u16, QueueHint)>),
}

impl HintFrame {
    /// Encodes the frame so that all nodes of a cluster at this feature level can read it.
    pub fn encode_at(&self, level: u32) -> Bytes {
        match self {
            _ if level >= level::FILLED_LEASES => self.encode(),
            Self::Hints(hints) if level >= level::SCHEDULER => {
                Self::SpanlessHints(Box::new(NodeHints::clone(hints).into())).encode()
            }
            Self::Work(work) if level >= level::SCHEDULER => {
                Self::SpanlessWork(work.iter().map(|(shard, hint)| (*shard, hint.into())).collect()).encode()
            }
            _ if level >= level::SCHEDULER => self.encode(),
            Self::Hints(hints) => Self::OldHints(Box::new(compat::NodeHints::new(hints, level))).encode(),
            Self::Work(work) => {
                Self::OldWork(work.iter().map(|(shard, hint)| (*shard, hint.into())).collect()).encode()
            }
            Self::Places(seen) => Self::OldPlaces(seen.into()).encode(),
            _ => self.encode(),
        }
    }

    /// Translates an older node's frame.
    pub fn upgraded(self) -> Self {
        match self {
            Self::OldHints(hints) => Self::Hints(Box::new((*hints).into())),
            Self::OldWork(work) => Self::Work(work.into_iter().map(|(shard, hint)| (shard, hint.into())).collect()),
            Self::OldPlaces(seen) => Self::Places(seen.into()),
            Self::SpanlessHints(hints) => Self::Hints(Box::new((*hints).into())),
            Self::SpanlessWork(work) => {
                Self::Work(work.into_iter().map(|(shard, hint)| (shard, hint.into())).collect())
            }
            current => current,
        }
    }

    pub fn encode(&self) -> Bytes {
        postcard::to_stdvec(self).expect("numbers and texts encode into memory").into()
    }

    /// `None`: the frame is malformed or from an incompatible version, and must be ignored.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}
