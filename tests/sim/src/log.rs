//! A node's Raft logs: what is on disk, and what is being written.

use super::violation::{Check, Violation};
use super::{Env, network};
use crate::ensure_that;
use moso_shard::pace::WriteTimes;
use moso_shard::{Append, BOOTSTRAP, Durable, Entry, HardState, LogReader, Message, MessageType, Position};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

/// Identifies a replica: shard and replica id.
pub type Key = (u16, u64);

#[derive(Clone, Debug, Default)]
pub struct ShardLog {
    pub hard_state: HardState,
    entries: BTreeMap<u64, Entry>,
    truncated: Position,
    /// A truncation that the next append writes. Until then, a crash undoes it.
    cut: Option<Position>,
}

impl ShardLog {
    /// Index of the last entry, or the truncation point if there is none.
    pub fn last_index(&self) -> u64 {
        let last = self.entries.keys().next_back();
        last.copied().unwrap_or(0).max(self.truncated().index)
    }

    /// No truncated entry is left.
    pub fn is_tidy(&self) -> bool {
        self.cut.is_some() || self.entries.keys().next().is_none_or(|first| *first > self.truncated.index)
    }

    /// The truncation point.
    pub fn truncated(&self) -> Position {
        self.cut.unwrap_or(self.truncated)
    }

    pub fn entry(&self, index: u64) -> Option<&Entry> {
        self.entries.get(&index).filter(|_| index > self.truncated().index)
    }

    /// Term, vote and commit index never go back, and entries are contiguous.
    fn write(&mut self, append: &Append) -> Check {
        if let Some(new) = &append.hard_state {
            let old = &self.hard_state;
            let votes_again = new.term == old.term && old.vote != 0 && new.vote != old.vote;
            let goes_back = new.term < old.term || votes_again || new.commit < old.commit;
            ensure_that!("I12 hard state", !goes_back, "{old:?} became {new:?}");
            self.hard_state = new.clone();
        }
        if let Some(at) = append.restart {
            self.entries.clear();
            (self.truncated, self.cut) = (at, None);
        }
        if let Some(first) = append.entries.first() {
            let (from, last) = (self.truncated().index.max(BOOTSTRAP.index), self.last_index().max(BOOTSTRAP.index));
            let joins = first.index > from && first.index <= last + 1;
            ensure_that!(
                "the log has no gap",
                joins,
                "entry {} is written to a log from {from} to {last}",
                first.index
            );
            self.entries.split_off(&first.index);
        }
        self.entries.extend(append.entries.iter().map(|entry| (entry.index, entry.clone())));
        Ok(())
    }

    fn write_cut(&mut self) {
        if let Some(to) = self.cut.take() {
            self.entries = self.entries.split_off(&(to.index + 1));
            self.truncated = to;
        }
    }
}

/// Reads only what is on disk: a replica may request only entries that were reported persisted.
struct Reader(Arc<Mutex<ShardLog>>);

impl LogReader for Reader {
    fn entries(&self, low: u64, high: u64, bytes_max: u64) -> io::Result<Vec<Entry>> {
        let log = self.0.lock().expect("one thread");
        let (mut bytes, mut entries) = (0, Vec::new());
        for index in low..high {
            let entry = log.entry(index).ok_or(io::ErrorKind::NotFound)?;
            bytes += entry.data.len() as u64;
            if !entries.is_empty() && bytes > bytes_max {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> io::Result<u64> {
        let log = self.0.lock().expect("one thread");
        Ok(log.entry(index).ok_or(io::ErrorKind::NotFound)?.term)
    }
}

/// A node's disk, with its logs. Survives crashes.
pub struct Disk {
    /// Counts the disks that the node has had.
    pub number: u32,
    logs: BTreeMap<Key, Arc<Mutex<ShardLog>>>,
    /// The newest replica of each shard that was ever on this disk.
    pub newest: BTreeMap<u16, u64>,
    /// Duration of a write while a fault slows the disk down.
    pub slow_ms: Option<(u64, u64)>,
    pub fails: bool,
}

impl Disk {
    pub fn new(number: u32) -> Disk {
        Disk { number, logs: BTreeMap::new(), newest: BTreeMap::new(), slow_ms: None, fails: false }
    }

    pub fn with<R>(&mut self, key: Key, f: impl FnOnce(&mut ShardLog) -> R) -> R {
        f(&mut self.logs.entry(key).or_default().lock().expect("one thread"))
    }

    fn each(&mut self, f: fn(&mut ShardLog)) {
        self.logs.values().for_each(|log| f(&mut log.lock().expect("one thread")));
    }

    pub fn reader(&mut self, key: Key) -> Box<dyn LogReader> {
        Box::new(Reader(self.logs.entry(key).or_default().clone()))
    }

    /// What a replica finds on disk. Its configuration and applied index are stored with the state.
    pub fn durable(&mut self, key: Key) -> Durable {
        self.with(key, |log| Durable {
            hard_state: log.hard_state.clone(),
            truncated: log.truncated(),
            last_index: log.last_index(),
            ..Durable::default()
        })
    }

    /// Truncates a prefix of the log.
    pub fn truncate(&mut self, key: Key, to: Position) {
        self.with(key, |log| log.cut = Some(to));
    }

    /// Removes a replica's log.
    pub fn remove(&mut self, key: Key) {
        self.logs.remove(&key);
    }

    /// Law 1: what a message promises is on disk before it is sent.
    pub fn check_promise(&mut self, key: Key, message: &Message) -> Check {
        use MessageType::*;
        let kind = message.get_msg_type();
        let (state, last) = self.with(key, |log| (log.hard_state.clone(), log.last_index()));
        let kept = match kind {
            MsgRequestPreVote | MsgRequestPreVoteResponse => true,
            // In a later term the same write may have replaced the entries, just as if the message were slow.
            _ if state.term != message.term || message.reject => state.term >= message.term,
            MsgRequestVoteResponse => state.vote == message.to,
            MsgAppendResponse => message.index <= last,
            _ => true,
        };
        ensure_that!(
            "L1 promise before sync",
            kept,
            "shard {}: {message:?} leaves, but on disk are {state:?} and entries to {last}",
            key.0
        );
        Ok(())
    }
}

/// The log writer of a node's process: one write at a time for all shards.
#[derive(Default)]
pub struct LogWriter {
    waiting: Vec<(Key, Append)>,
    writing: Vec<(Key, Append)>,
    pub times: WriteTimes,
}

impl LogWriter {
    /// The writer of a process that has just started, and has timed one write.
    pub fn new(disk: &Disk, now_ms: u64) -> LogWriter {
        let mut writer = LogWriter::default();
        writer.times.begin(now_ms.saturating_sub(disk.slow_ms.map_or(0, |(least_ms, _)| least_ms)));
        writer.times.end(now_ms);
        writer
    }

    /// Queues an append of the process `here`.
    pub fn hand(&mut self, env: &mut Env, disk: &Disk, here: (usize, u32), key: Key, append: Append) {
        self.waiting.push((key, append));
        if self.writing.is_empty() {
            self.start(env, disk, here);
        }
    }

    fn start(&mut self, env: &mut Env, disk: &Disk, here: (usize, u32)) {
        self.writing.append(&mut self.waiting);
        if self.writing.is_empty() {
            return;
        }
        let must_sync = self.writing.iter().any(|(_, append)| append.must_sync());
        let span = match disk.slow_ms {
            _ if !must_sync => (0, 0),
            _ if env.calm => (0, 1),
            slow_ms => slow_ms.unwrap_or(env.plan.sync_ms),
        };
        if must_sync {
            self.times.begin(env.now_ms);
        }
        let delay_ms = env.within(span);
        env.after_in(delay_ms, here, |node, env, _| node.synced(env));
    }

    /// The write has finished: its data is on disk, and the messages that waited for it are sent. Returns the numbers
    /// to report.
    pub fn synced(&mut self, env: &mut Env, disk: &mut Disk, here: (usize, u32)) -> Result<Vec<(Key, u64)>, Violation> {
        let tasks = std::mem::take(&mut self.writing);
        self.times.end(env.now_ms);
        env.note(format!("node {}: {} appends are on disk", here.0, tasks.len()));
        for (key, append) in &tasks {
            disk.with(*key, |log| log.write(append))?;
        }
        disk.each(ShardLog::write_cut);
        for (key, append) in &tasks {
            for message in &append.messages {
                disk.check_promise(*key, message)?;
                network::send(env, here.0, key.0, message)?;
            }
        }
        self.start(env, disk, here);
        Ok(tasks.iter().map(|(key, append)| (*key, append.number)).collect())
    }

    /// The process ends in the middle of a write: at least four fifths of the unsynced appends are lost, from the tail.
    /// Appends that were only queued are all lost, and truncations that were not written are undone.
    pub fn crash(self, env: &mut Env, disk: &mut Disk, node: usize) -> Check {
        let all = self.writing.len();
        let survive = if env.chance(0.3) { env.within((0, all.div_ceil(5) as u64)) as usize } else { 0 };
        if survive > 0 && survive < all {
            env.cover.count("log writes torn");
        }
        for (key, append) in self.writing.iter().take(survive) {
            disk.with(*key, |log| log.write(append))?;
        }
        let lost = self.writing.iter().skip(survive).chain(&self.waiting);
        let restarts = lost.clone().filter(|(_, append)| append.restart.is_some()).count();
        env.cover.count_n("snapshots: restore lost in a crash", restarts as u64);
        env.note(format!("node {node} crashes: {survive} writes under way survive, {} are lost", lost.count()));
        disk.each(|log| log.cut = None);
        Ok(())
    }
}
