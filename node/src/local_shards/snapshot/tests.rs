//! Received snapshots are not trusted.

use super::receiver::Receiver;
use super::{ChunkHead, Done, Offer};
use crate::local_shards::open;
use moso_proto::Code;
use moso_shard::{ConfState, HardState};
use moso_store::disk::{Disk, Limits};
use moso_store::log::{LogOptions, SegmentLog, ShardAppend};
use moso_store::state::{Applied, StateStore};
use moso_store::{SharedOptions, SharedRocks};
use std::path::Path;
use std::sync::Arc;

const SHARD: u16 = 3;
pub(super) const PEER: u64 = 7 << 32 | 2;

fn shared() -> Arc<SharedRocks> {
    Arc::new(SharedRocks::new(&SharedOptions::default()).unwrap())
}

pub(super) fn receiver(data: &Path) -> Receiver {
    Receiver::new(data.to_owned(), Vec::new(), shared(), disk(data))
}

fn disk(data: &Path) -> Arc<Disk> {
    Arc::new(Disk::open(7, data, Limits { low: 4_096, reserve: 4_096 }, 3_000, 0).unwrap())
}

pub(super) fn offer(id: u128, files: &[(&str, u64)]) -> Offer {
    let files = files.iter().map(|(name, bytes)| ((*name).to_owned(), *bytes)).collect();
    Offer { id, to: PEER, index: 9, term: 2, members: [vec![PEER], vec![], vec![], vec![]], auto_leave: false, files }
}

pub(super) fn head(id: u128, file: u32, at: u64) -> ChunkHead {
    ChunkHead { id, file, at }
}

#[test]
fn a_snapshot_is_resumed_where_its_files_end() {
    let data = tempfile::tempdir().unwrap();
    let receiver = receiver(data.path());
    let snapshot = offer(1, &[("a", 4), ("b", 2)]);
    assert_eq!(receiver.offer(SHARD, PEER, snapshot.clone()).unwrap(), [0, 0]);
    receiver.chunk(SHARD, head(1, 0, 0), b"abc").unwrap();
    assert_eq!(receiver.offer(SHARD, PEER, snapshot).unwrap(), [3, 0]);
    assert_eq!(receiver.chunk(SHARD, head(1, 0, 0), b"abc").unwrap_err().code, Code::Busy, "it is here already");
    receiver.chunk(SHARD, head(1, 0, 3), b"d").unwrap();
    let part = moso_store::snapshot_dir(data.path(), SHARD, PEER, 9).with_extension("9.part");
    assert_eq!(std::fs::read(part.join("a")).unwrap(), b"abcd");
}

#[test]
fn what_was_not_offered_is_not_written() {
    let data = tempfile::tempdir().unwrap();
    let receiver = receiver(data.path());
    assert_eq!(receiver.chunk(SHARD, head(1, 0, 0), b"x").unwrap_err().code, Code::Busy, "nothing was offered");
    receiver.offer(SHARD, PEER, offer(1, &[("a", 4)])).unwrap();
    assert_eq!(receiver.chunk(SHARD, head(2, 0, 0), b"x").unwrap_err().code, Code::Busy, "another copy");
    assert_eq!(receiver.chunk(SHARD, head(1, 1, 0), b"x").unwrap_err().code, Code::Invalid, "no such file");
    assert_eq!(receiver.chunk(SHARD, head(1, 0, 0), b"abcde").unwrap_err().code, Code::Invalid, "too long");
    let elsewhere = receiver.offer(SHARD, PEER + 1, offer(2, &[]));
    assert_eq!(elsewhere.unwrap_err().code, Code::NotLeader, "another replica");
    assert_eq!(receiver.offer(SHARD, PEER, offer(3, &[("../a", 1)])).unwrap_err().code, Code::Invalid);
    assert_eq!(receiver.offer(SHARD, PEER, offer(3, &[("b", 1)])).unwrap_err().code, Code::Busy, "one at a time");
}

#[test]
fn a_full_disk_refuses_a_snapshot_without_keeping_its_sender_waiting() {
    let data = tempfile::tempdir().unwrap();
    let disk = disk(data.path());
    let receiver = Receiver::new(data.path().to_owned(), Vec::new(), shared(), disk.clone());
    assert_eq!(receiver.offer(SHARD, PEER, offer(1, &[("a", 1 << 60)])).unwrap_err().code, Code::Unavailable);
    assert_eq!(disk.ledger.shortages()[0].0, SHARD);
    receiver.offer(SHARD, PEER, offer(2, &[("a", 4)])).unwrap();
    receiver.chunk(SHARD, head(2, 0, 0), b"a").unwrap();
    assert_eq!((disk.ledger.shortages().len(), disk.ledger.budget().promised), (0, 3));
}

#[test]
fn few_snapshots_arrive_at_a_time() {
    let data = tempfile::tempdir().unwrap();
    let receiver = receiver(data.path());
    for shard in 1..=super::TRANSFERS_MAX as u16 {
        receiver.offer(shard, PEER, offer(shard.into(), &[("a", 4)])).unwrap();
    }
    assert_eq!(receiver.offer(9, PEER, offer(9, &[("a", 4)])).unwrap_err().code, Code::Busy);
}

#[test]
fn a_damaged_snapshot_is_refused_and_removed() {
    for (sent, checksum) in [(&b"abc"[..], crc32c::crc32c(b"abcd")), (b"abcd", 0), (b"abcd", crc32c::crc32c(b"abcd"))] {
        let data = tempfile::tempdir().unwrap();
        let receiver = receiver(data.path());
        receiver.offer(SHARD, PEER, offer(1, &[("a", 4)])).unwrap();
        receiver.chunk(SHARD, head(1, 0, 0), sent).unwrap();
        // The last one is complete, but does not contain a state.
        receiver.done(SHARD, &Done { id: 1, checksums: vec![checksum] }).unwrap_err();
        assert_eq!(std::fs::read_dir(data.path().join("shards")).unwrap().count(), 0, "{sent:?}");
    }
}

fn state_at(dir: &Path, index: u64, shared: &SharedRocks) {
    let store = StateStore::open(dir, SHARD, shared).unwrap();
    let members = ConfState { voters: vec![PEER], ..ConfState::default() };
    store.commit(store.writer(), Applied { index, term: 1 }, Some(&members)).unwrap();
    store.flush().unwrap();
}

#[test]
fn a_second_snapshot_of_the_same_entry_leaves_the_first_alone() {
    let data = tempfile::tempdir().unwrap();
    let (receiver, shared) = (receiver(data.path()), shared());
    let first = moso_store::snapshot_dir(data.path(), SHARD, PEER, 9);
    state_at(&first, 9, &shared);
    let in_use = StateStore::open(&first, SHARD, &shared).unwrap();
    receiver.offer(SHARD, PEER, offer(1, &[("a", 4)])).unwrap();
    receiver.chunk(SHARD, head(1, 0, 0), b"abcd").unwrap();
    receiver.done(SHARD, &Done { id: 1, checksums: vec![crc32c::crc32c(b"abcd")] }).unwrap();
    drop(in_use);
    assert_eq!(StateStore::open(&first, SHARD, &shared).unwrap().applied().unwrap().0.index, 9);
    assert_eq!(std::fs::read_dir(data.path().join("shards")).unwrap().count(), 1);
}

#[test]
fn an_arriving_snapshot_outlasts_the_opening_of_another_replica_but_not_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let log = SegmentLog::open(&moso_store::log_dir(data.path()), &LogOptions::default()).unwrap();
    receiver(data.path()).offer(SHARD, PEER, offer(1, &[("a", 4)])).unwrap();
    let part = moso_store::snapshot_dir(data.path(), SHARD, PEER, 9).with_extension("9.part");
    open::open_store(data.path(), SHARD + 1, PEER, &log, &shared()).unwrap();
    assert!(part.exists());
    assert!(!moso_store::replicas_on_disk(data.path()).unwrap().contains_key(&(SHARD, PEER)));
    crate::local_shards::replicas::finish_destroying(data.path(), &log).unwrap();
    assert!(!part.exists());
}

#[test]
fn a_new_snapshot_removes_what_was_left_of_its_shard_s_earlier_one() {
    let data = tempfile::tempdir().unwrap();
    let part = |shard, index| {
        moso_store::snapshot_dir(data.path(), shard, PEER, index).with_extension(format!("{index}.part"))
    };
    let left = [part(SHARD, 5), part(SHARD * 10, 5)];
    left.iter().for_each(|dir| std::fs::create_dir_all(dir).unwrap());
    receiver(data.path()).offer(SHARD, PEER, offer(1, &[("a", 4)])).unwrap();
    assert_eq!([&left[0], &left[1], &part(SHARD, 9)].map(|dir| dir.exists()), [false, true, true]);
}

/// A crash while states are swapped leaves two folders. The log determines which one is used.
#[test]
fn the_log_says_which_folder_counts() {
    for (restarted, expected) in [(false, 5), (true, 20)] {
        let data = tempfile::tempdir().unwrap();
        let shared = shared();
        let log = SegmentLog::open(&moso_store::log_dir(data.path()), &LogOptions::default()).unwrap();
        state_at(&moso_store::replica_dir(data.path(), SHARD, PEER), 5, &shared);
        state_at(&moso_store::snapshot_dir(data.path(), SHARD, PEER, 20), 20, &shared);
        log.truncate_prefix(SHARD, 3, 1).unwrap();
        let hard_state = HardState { term: 1, commit: 5, ..HardState::default() };
        let restart = restarted.then_some((20, 1));
        let append = ShardAppend { shard: SHARD, hard_state: Some(&hard_state), restart, ..ShardAppend::default() };
        log.append(&[append]).unwrap();
        drop(log);
        let log = SegmentLog::open(&moso_store::log_dir(data.path()), &LogOptions::default()).unwrap();
        let opened = open::open_store(data.path(), SHARD, PEER, &log, &shared).unwrap();
        assert_eq!(opened.applied().unwrap().0.index, expected);
        drop(opened);
        let left = moso_store::replicas_on_disk(data.path()).unwrap();
        assert_eq!(left[&(SHARD, PEER)].len(), 1, "the other one is removed");
    }
}

#[test]
fn a_state_that_ends_before_the_log_begins_is_refused() {
    let data = tempfile::tempdir().unwrap();
    let shared = shared();
    let log = SegmentLog::open(&moso_store::log_dir(data.path()), &LogOptions::default()).unwrap();
    state_at(&moso_store::replica_dir(data.path(), SHARD, PEER), 5, &shared);
    log.truncate_prefix(SHARD, 8, 1).unwrap();
    let hard_state = HardState { term: 1, ..HardState::default() };
    log.append(&[ShardAppend { shard: SHARD, hard_state: Some(&hard_state), ..ShardAppend::default() }]).unwrap();
    let error = open::open_store(data.path(), SHARD, PEER, &log, &shared).err().unwrap();
    assert!(error.to_string().contains("truncated at 8"), "{error}");
}

#[test]
fn a_destroyed_replica_is_never_opened_again() {
    let data = tempfile::tempdir().unwrap();
    let shared = shared();
    let log = SegmentLog::open(&moso_store::log_dir(data.path()), &LogOptions::default()).unwrap();
    let dir = moso_store::replica_dir(data.path(), SHARD, PEER);
    state_at(&dir, 5, &shared);
    state_at(&moso_store::snapshot_dir(data.path(), SHARD, PEER, 20), 20, &shared);
    let hard_state = HardState { term: 4, ..HardState::default() };
    log.append(&[ShardAppend { shard: SHARD, hard_state: Some(&hard_state), ..ShardAppend::default() }]).unwrap();
    // The node ended right after the folder was renamed.
    std::fs::rename(&dir, dir.with_file_name(format!("{SHARD}-{PEER}.{}", crate::local_shards::replicas::GONE)))
        .unwrap();
    crate::local_shards::replicas::finish_destroying(data.path(), &log).unwrap();
    assert!(moso_store::replicas_on_disk(data.path()).unwrap().is_empty());
    assert_eq!(log.load(SHARD).hard_state, HardState::default());
    assert_eq!(std::fs::read_dir(data.path().join("shards")).unwrap().count(), 0);
}
