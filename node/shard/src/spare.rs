//! Delayed appends for spare followers. An entry is committed once a majority has it on disk, so a leader sends it at
//! first only to as many followers as a majority needs. The others get it a little later, together with the entries
//! that followed, which saves them messages and syncs.
//!
//! If an entry is not committed soon, all followers get it at once, and those that have not answered come last from
//! then on.

use crate::Message;
use crate::output::split_appends;
use crate::replica::Replica;
use raft::eraftpb::MessageType;
use std::collections::VecDeque;

/// Delayed appends are sent at the second next multiple of this time, ms, so that those of all shards share a frame.
const ROUND_MS: u64 = 16;
/// Minimum timeout after which an uncommitted entry goes to all followers, ms.
const TIMEOUT_MS_MIN: u64 = 10;
/// Maximum of that timeout, ms.
const TIMEOUT_MS_MAX: u64 = 50;
/// Maximum delayed appends: half of those that may be unanswered.
const HELD_MAX: usize = 32;
/// Maximum delayed bytes. More are worth a message of their own.
const HELD_BYTES_MAX: usize = 512 << 10;

struct Held {
    message: Message,
    /// Index of the message's last entry.
    last: u64,
    at_ms: u64,
}

/// The followers that a majority does not need, and their delayed appends.
#[derive(Default)]
pub struct Spares {
    peers: Vec<u64>,
    /// Term and number of voters for which the spare followers were chosen.
    chosen: (u64, usize),
    held: VecDeque<Held>,
    bytes: usize,
    /// Average commit latency in sixteenths of a ms, and the last entry that counted towards it.
    commit: u64,
    counted: u64,
}

impl Spares {
    /// Removes from `messages` the appends that can be delayed, and adds those that are due.
    pub fn sort(&mut self, replica: &Replica, messages: &mut Vec<Message>, now_ms: u64) {
        if !replica.leads() {
            // Messages of an earlier leadership are useless.
            self.held.clear();
            self.bytes = 0;
            return;
        }
        if messages.is_empty() && self.held.is_empty() {
            return;
        }
        let now = (replica.term(), replica.voters_count());
        if self.chosen != now {
            self.chosen = now;
            self.choose(replica);
        }
        let mut at = 0;
        while let Some(message) = messages.get(at) {
            match self.can_wait(message) {
                true => self.hold(messages.remove(at), now_ms),
                false => at += 1,
            }
        }
        let committed = replica.committed_index();
        self.learn(committed, now_ms);
        if self.late(committed, now_ms) {
            self.choose(replica);
            self.release(replica, messages);
        } else if self.due_ms(committed).is_some_and(|due| due <= now_ms) || self.is_full() {
            self.release(replica, messages);
        }
    }

    /// When [`Spares::sort`] must be called again, ms.
    pub fn due_ms(&self, committed: u64) -> Option<u64> {
        let round = (self.held.front()?.at_ms / ROUND_MS + 2) * ROUND_MS;
        let late = self.held.iter().find(|held| held.last > committed).map(|held| held.at_ms + self.timeout_ms());
        Some(late.map_or(round, |late| late.min(round)))
    }

    /// A follower gets its appends in order, so an empty one waits too.
    fn can_wait(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgAppend
            && (self.peers.contains(&message.to) && !message.entries.is_empty()
                || self.held.iter().any(|held| held.message.to == message.to))
    }

    fn hold(&mut self, message: Message, at_ms: u64) {
        self.bytes += message.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        let last = message.entries.last().map_or(0, |entry| entry.index);
        self.held.push_back(Held { message, last, at_ms });
    }

    fn is_full(&self) -> bool {
        self.held.len() >= HELD_MAX || self.bytes >= HELD_BYTES_MAX
    }

    /// Joins the consecutive appends for each follower, which then handles and acknowledges them once.
    fn release(&mut self, replica: &Replica, messages: &mut Vec<Message>) {
        let mut joined: Vec<Message> = Vec::new();
        for Held { mut message, .. } in self.held.drain(..) {
            match joined.iter_mut().rfind(|earlier| earlier.to == message.to) {
                Some(earlier) if continues(earlier, &message) => {
                    earlier.commit = message.commit;
                    for entry in message.take_entries().into_vec() {
                        earlier.entries.push(entry);
                    }
                }
                _ => joined.push(message),
            }
        }
        messages.extend(split_appends(joined, replica.append_bytes_max()));
        self.bytes = 0;
    }

    fn timeout_ms(&self) -> u64 {
        (self.commit / 4).clamp(TIMEOUT_MS_MIN, TIMEOUT_MS_MAX)
    }

    /// Whether an entry should have been committed by now.
    fn late(&self, committed: u64, now_ms: u64) -> bool {
        let waiting = self.held.iter().find(|held| held.last > committed);
        waiting.is_some_and(|held| now_ms >= held.at_ms + self.timeout_ms())
    }

    fn learn(&mut self, committed: u64, now_ms: u64) {
        let new = self.counted + 1..=committed;
        let Some(held) = self.held.iter().rev().find(|held| new.contains(&held.last)) else { return };
        self.commit = (self.commit * 7 + now_ms.saturating_sub(held.at_ms) * 16) / 8;
        self.counted = held.last;
    }

    /// Chooses the spare followers, preferring those that do not reply.
    fn choose(&mut self, replica: &Replica) {
        let wanted = self.held.iter().map(|held| held.last).find(|last| *last > replica.committed_index()).unwrap_or(0);
        let answered = |peer: u64| replica.matched(peer) >= wanted;
        let mut followers: Vec<u64> = replica.voters().into_iter().filter(|peer| *peer != replica.peer()).collect();
        let majority = followers.len().div_ceil(2);
        // Each node prefers the next node for all its shards, so that their entries share a message and a sync.
        followers.sort_by_key(|peer| peer.wrapping_sub(replica.peer()));
        followers.sort_by_key(|peer| (!answered(*peer), !self.peers.contains(peer)));
        self.peers = followers.split_off(majority);
    }
}

/// Whether an append of the same leadership begins where the earlier one ends.
fn continues(earlier: &Message, later: &Message) -> bool {
    let end = earlier.entries.last().map(|entry| (entry.index, entry.term));
    earlier.term == later.term && end == Some((later.index, later.log_term))
}
