//! A replica's output: the work for its owner after a turn.

use crate::limits::APPEND_ENTRIES_MAX;
use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, HardState, Message, MessageType};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub term: u64,
    /// Starts at 1.
    pub index: u64,
}

/// A replica's role in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Leads in `term`. It may serve only once [`crate::Replica::serving_term`] says so.
    Leader {
        /// The term in which the replica leads.
        term: u64,
    },
    Follower {
        /// The replica's current term.
        term: u64,
        /// The leader of that term, if this replica knows it.
        leader: Option<u64>,
    },
}

/// The work for a replica's owner after a turn. Process outputs in the order in which they were taken.
#[derive(Debug, Default)]
pub struct Output {
    /// Messages to send at once.
    pub messages: Vec<Message>,
    /// Changes to write to the log.
    pub append: Option<Append>,
    /// Replace the state with the snapshot announced by [`crate::Replica::expect_snapshot`], before applying anything
    /// else. Nothing is committed until the append of the same output is on disk.
    pub restore: Option<Position>,
    /// Committed entries to apply in this order, without Raft's own empty ones.
    pub committed: Vec<Committed>,
    /// Committed entries up to this index were handed out, including earlier outputs. Once they are applied, the owner
    /// passes this index to [`crate::Replica::applied`]. The index may rise without an entry in `committed`.
    pub committed_to: u64,
    /// Reads confirmed by the quorum. Each may be served once its index is applied.
    pub reads: Vec<Read>,
    /// The replica's new role or term. Proposals of an earlier term will not get a reply: apply `committed` first, then
    /// abort them.
    pub role_change: Option<Role>,
}

/// A write to the log.
///
/// The log writer writes a replica's appends in the order of their numbers, and replaces all entries from the first new
/// index on. Once the write is on disk, the owner calls [`crate::Replica::persisted`], and only then sends `messages`.
#[derive(Debug)]
pub struct Append {
    /// Rises with each append of this replica.
    pub number: u64,
    /// First remove the whole log: it restarts after this position, because a snapshot replaces everything before.
    pub restart: Option<Position>,
    /// Contiguous entries, oldest first; may be empty.
    pub entries: Vec<Entry>,
    /// Term, vote and commit index, if they must be written.
    pub hard_state: Option<HardState>,
    /// Votes and acknowledgements that may be sent only once this and all earlier appends are on disk.
    pub messages: Vec<Message>,
}

impl Append {
    /// Whether there is anything to write and sync. If not, `messages` only wait for earlier appends.
    pub fn must_sync(&self) -> bool {
        !self.entries.is_empty() || self.hard_state.is_some() || self.restart.is_some()
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Committed {
    pub position: Position,
    pub payload: Payload,
}

/// The content of a committed entry.
#[derive(Clone, Debug, PartialEq)]
pub enum Payload {
    Command(Bytes),
    /// The group's configuration from this entry on. Store it in the same write as this entry's index as the applied
    /// index. Otherwise a crash between two writes would bring back the old configuration.
    Configuration(Box<ConfState>),
}

/// A read confirmed by the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    /// The id passed to [`crate::Replica::read_index`].
    pub context: u64,
    /// The read may be served once this index is applied.
    pub index: u64,
}

/// A peer's progress in replicating the log, as known to its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    pub peer: u64,
    /// Last entry known to be on its disk.
    pub matched: u64,
    pub lag: u64,
    /// Whether the leader heard from it since the last quorum check, at most one election timeout ago.
    pub active: bool,
}

/// Splits appends larger than `bytes_max` or `APPEND_ENTRIES_MAX`.
///
/// Raft merges a turn's appends to a peer into one message. It may become as large as the window of unanswered appends,
/// which is more than a peer should have to buffer at once.
pub(crate) fn split_appends(messages: Vec<Message>, bytes_max: usize) -> Vec<Message> {
    if messages.iter().all(|message| message.entries.len() < 2 || split_point(&message.entries, bytes_max).is_none()) {
        return messages;
    }
    let mut parts = Vec::new();
    messages.into_iter().for_each(|message| push_split(message, bytes_max, &mut parts));
    parts
}

fn push_split(message: Message, bytes_max: usize, messages: &mut Vec<Message>) {
    let mut rest = message;
    if rest.get_msg_type() == MessageType::MsgAppend {
        while let Some(count) = split_point(&rest.entries, bytes_max) {
            let mut entries = rest.take_entries().into_vec();
            let tail = entries.split_off(count);
            let last = entries.last().expect("a part holds at least one entry");
            let (index, log_term) = (last.index, last.term);
            let mut part = rest.clone();
            part.set_entries(entries.into());
            messages.push(part);
            (rest.index, rest.log_term) = (index, log_term);
            rest.set_entries(tail.into());
        }
    }
    messages.push(rest);
}

/// The number of entries that fit in one message; `None` if all do.
fn split_point(entries: &[Entry], bytes_max: usize) -> Option<usize> {
    let mut bytes = 0;
    entries
        .iter()
        .position(|entry| {
            bytes += entry.data.len();
            bytes > bytes_max
        })
        .map(|count| count.max(1))
        .into_iter()
        .chain((entries.len() > APPEND_ENTRIES_MAX).then_some(APPEND_ENTRIES_MAX))
        .min()
        .filter(|count| *count < entries.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(sizes: &[usize]) -> Message {
        let mut message = Message { index: 10, log_term: 1, commit: 9, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        let entries = sizes.iter().enumerate().map(|(offset, bytes)| Entry {
            index: 11 + offset as u64,
            term: 2 + offset as u64,
            data: vec![1; *bytes].into(),
            ..Entry::default()
        });
        message.set_entries(entries.collect::<Vec<_>>().into());
        message
    }

    fn split(message: Message, bytes_max: usize) -> Vec<(u64, u64, usize)> {
        let messages = split_appends(vec![message], bytes_max);
        messages.iter().map(|part| (part.index, part.log_term, part.entries.len())).collect()
    }

    #[test]
    fn appends_are_split_by_bytes_and_stay_joined() {
        assert_eq!(split(append(&[10, 10, 10]), 30), [(10, 1, 3)]);
        assert_eq!(split(append(&[10, 10, 10]), 29), [(10, 1, 2), (12, 3, 1)]);
        assert_eq!(split(append(&[50, 10, 50]), 20), [(10, 1, 1), (11, 2, 1), (12, 3, 1)]);
        assert_eq!(split(append(&[]), 20), [(10, 1, 0)]);
    }

    #[test]
    fn appends_are_split_by_number() {
        let parts = split(append(&vec![0; APPEND_ENTRIES_MAX * 2 + 1]), 20);
        assert_eq!(parts.iter().map(|part| part.2).collect::<Vec<_>>(), [APPEND_ENTRIES_MAX, APPEND_ENTRIES_MAX, 1]);
    }
}
