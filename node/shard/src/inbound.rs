//! Checks of a peer's message before raft sees it.
//!
//! raft-rs trusts its peers: wrong values in several fields make it panic. They are checked here against this replica's
//! log and configuration, so that a faulty peer only loses its message.

use crate::error::{Error, Result};
use crate::limits::{CONTEXT_BYTES_MAX, COUNTER_MAX, ENTRY_BYTES_MAX};
use crate::storage::{Storage, decode_change};
use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType};
use raft::{Raft, StateRole};

/// Whether `message` may be passed to Raft.
pub(crate) fn check(raft: &Raft<Storage>, message: &Message) -> Result<()> {
    use MessageType::*;
    check_envelope(raft, message)?;
    let led = matches!(message.get_msg_type(), MsgAppend | MsgHeartbeat | MsgSnapshot);
    if led && message.term == raft.term && ![raft::INVALID_ID, message.from].contains(&raft.leader_id) {
        return Err(Error::Refused("the sender claims to be the leader, but this term already has another leader"));
    }
    match message.get_msg_type() {
        MsgAppend => check_append(message),
        MsgAppendResponse => check_append_response(raft, message),
        MsgHeartbeat => check_heartbeat(raft, message),
        MsgSnapshot => check_snapshot(message),
        _ => Ok(()),
    }
}

fn check_envelope(raft: &Raft<Storage>, message: &Message) -> Result<()> {
    use MessageType::*;
    let sent_by_replicas = matches!(
        message.get_msg_type(),
        MsgAppend
            | MsgAppendResponse
            | MsgRequestVote
            | MsgRequestVoteResponse
            | MsgRequestPreVote
            | MsgRequestPreVoteResponse
            | MsgHeartbeat
            | MsgHeartbeatResponse
            | MsgTimeoutNow
            | MsgSnapshot
    );
    // The members may have changed without this replica knowing. Replies are useful only from members it knows.
    let from_later_members =
        matches!(message.get_msg_type(), MsgAppend | MsgHeartbeat | MsgSnapshot | MsgRequestVote | MsgRequestPreVote);
    let counters = [message.index, message.log_term, message.commit, message.commit_term, message.reject_hint];
    if !sent_by_replicas {
        // Local events, forwarded proposals and reads, and transfers requested from outside.
        Err(Error::Refused("the message type is not valid between replicas"))
    } else if message.to != raft.id {
        Err(Error::Refused("it is addressed to another replica"))
    } else if message.from == raft.id || message.from == 0 {
        Err(Error::Refused("the sender's replica ID is invalid"))
    } else if raft.prs().get(message.from).is_none() && !from_later_members {
        Err(Error::Refused("the sender is not a member of the shard"))
    } else if message.term == 0 || message.term > COUNTER_MAX || counters.iter().any(|counter| *counter > COUNTER_MAX) {
        Err(Error::Refused("a counter is out of range"))
    } else if message.context.len() > CONTEXT_BYTES_MAX {
        Err(Error::Refused("the context is too long"))
    } else if message.get_msg_type() != MsgAppend && !message.entries.is_empty() {
        Err(Error::Refused("only append messages may contain log entries"))
    } else if message.request_snapshot != 0 || message.snapshot.is_some() != (message.get_msg_type() == MsgSnapshot) {
        Err(Error::Refused("the message has an unexpected snapshot, or lacks a required one"))
    } else {
        Ok(())
    }
}

/// Entries must be contiguous with each other and the given position, and terms must not decrease. raft-rs assumes term
/// 0 beyond its log, so an append that claims term 0 would match anywhere.
fn check_append(message: &Message) -> Result<()> {
    if (message.index == 0) != (message.log_term == 0) || message.log_term > message.term {
        return Err(Error::Refused("the append message has an invalid previous index or term"));
    }
    let (mut index, mut term) = (message.index, message.log_term);
    for entry in message.entries.iter() {
        if entry.index != index + 1 {
            return Err(Error::Refused("the appended entries are not consecutive"));
        }
        if entry.term == 0 || entry.term < term || entry.term > message.term {
            return Err(Error::Refused("the terms of the appended entries are out of order"));
        }
        check_entry(entry)?;
        (index, term) = (entry.index, entry.term);
    }
    Ok(())
}

fn check_entry(entry: &Entry) -> Result<()> {
    if entry.data.len() > ENTRY_BYTES_MAX || !entry.context.is_empty() {
        return Err(Error::Refused("a log entry is too large"));
    }
    match entry.get_entry_type() {
        EntryType::EntryNormal => Ok(()),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
            decode_change(entry).map(drop).ok_or(Error::Refused("a configuration change cannot be decoded"))
        }
    }
}

/// Checks that a snapshot has a possible index and term, includes the receiver as a member, and carries no state, which
/// is sent separately.
fn check_snapshot(message: &Message) -> Result<()> {
    let snapshot = message.get_snapshot();
    let metadata = snapshot.get_metadata();
    let members = metadata.get_conf_state();
    let lists = [&members.voters, &members.learners, &members.voters_outgoing];
    if metadata.index == 0 || metadata.index > COUNTER_MAX || metadata.term == 0 || metadata.term > message.term {
        Err(Error::Refused("the snapshot has an invalid index or term"))
    } else if !snapshot.data.is_empty() {
        Err(Error::Refused("a snapshot message must contain only metadata"))
    } else if members.voters.is_empty() || !lists.iter().any(|ids| ids.contains(&message.to)) {
        Err(Error::Refused("the snapshot does not list this replica as a member"))
    } else if has_repeats(members) {
        Err(Error::Refused("the snapshot lists a member twice"))
    } else {
        Ok(())
    }
}

/// Whether a member appears twice in a list, or as both voter and learner. raft accepts neither.
fn has_repeats(members: &ConfState) -> bool {
    let mut now: Vec<u64> = members.voters.iter().chain(&members.learners).copied().collect();
    let mut before = members.voters_outgoing.clone();
    let mut next = members.learners_next.clone();
    let twice = |ids: &mut Vec<u64>| {
        ids.sort_unstable();
        ids.windows(2).any(|pair| pair[0] == pair[1])
    };
    // A voter that becomes a learner remains an outgoing voter until then.
    let strange = next.iter().any(|id| !before.contains(id) || now.contains(id));
    let learns = members.learners.iter().any(|id| before.contains(id));
    twice(&mut now) || twice(&mut before) || twice(&mut next) || strange || learns || now.contains(&0)
}

/// A leader trusts the index in a peer's reply, and reads its own log there.
///
/// A peer never rejects entries after one that it acknowledged, so such a rejection is old and arrived late. raft-rs
/// would go back to entries that may have been truncated since, and never send anything again. It goes back to
/// the hinted index, and from there to the hinted term, so neither may precede the acknowledged entry's.
fn check_append_response(raft: &Raft<Storage>, message: &Message) -> Result<()> {
    if raft.state != StateRole::Leader || message.term != raft.term {
        return Ok(());
    }
    let matched = raft.prs().get(message.from).map_or(0, |progress| progress.matched);
    // The term is 0 if the entry has been truncated. raft-rs then goes no further back than the truncation.
    let hints_earlier_term = || (1..raft.raft_log.term(matched).unwrap_or(0)).contains(&message.log_term);
    if !message.reject && message.index > raft.raft_log.last_index() {
        Err(Error::Refused("it acknowledges entries that were never sent"))
    } else if message.reject && (message.index <= matched || message.reject_hint < matched || hints_earlier_term()) {
        Err(Error::Refused("it rejects entries that were already acknowledged"))
    } else {
        Ok(())
    }
}

/// A leader's heartbeat commits only entries that this replica has acknowledged, and therefore has on disk. If they are
/// missing, acknowledged entries were lost.
fn check_heartbeat(raft: &Raft<Storage>, message: &Message) -> Result<()> {
    let last = raft.raft_log.last_index();
    if message.term >= raft.term && message.commit > last {
        return Err(Error::Damaged {
            shard: raft.store().shard(),
            peer: raft.id,
            reason: format!(
                "replica {} expects this replica to have entry {}, but the log ends at {last}",
                message.from, message.commit
            ),
        });
    }
    Ok(())
}
