mod damage;
mod space;

use super::state::copy_files;
use crate::cleaner::Pressure;
use crate::cleaner::{Cleaner, PATIENCE};
use crate::state::BodyFiles;
use crate::{Applied, LogOptions, SegmentLog, ShardAppend, SharedOptions, SharedRocks, StateBatch, StateStore};
use bytes::Bytes;
use moso_shard::Position;
use moso_shard::core::sources::Source;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use raft::eraftpb::{ConfState, Entry};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Instant;
use tempfile::TempDir;

const SEGMENT_BYTES: usize = 64 << 10;
const CALM: Pressure = Pressure { is_urgent: false, room: u64::MAX };
const URGENT: Pressure = Pressure { is_urgent: true, ..CALM };
const STATE: &str = "shards/1-1";

type Bodies = BTreeMap<u64, Bytes>;

/// A state, its log, and the bodies that it should have.
struct Node {
    store: Arc<StateStore>,
    log: SegmentLog,
    shared: SharedRocks,
    data: TempDir,
    bodies: Bodies,
    /// The bodies after each commit, by applied index.
    history: BTreeMap<u64, Bodies>,
}

impl Node {
    fn open(data: TempDir) -> Node {
        let shared = SharedRocks::new(&SharedOptions::default()).unwrap();
        let options = LogOptions { segment_bytes: SEGMENT_BYTES };
        let log = SegmentLog::open_retaining(&data.path().join("log"), &options).unwrap();
        // A starting node may write to the log before it has opened its states.
        log.remove(2).unwrap();
        let store = Arc::new(StateStore::open(&data.path().join(STATE), 1, &shared).unwrap());
        store.attach(log.segments());
        log.reclaim();
        Node { store, log, shared, data, bodies: Bodies::new(), history: BTreeMap::new() }
    }

    /// A node with 40 bodies of 1,000 bytes in each of several segments.
    fn with_backlog() -> Node {
        let mut node = Node::open(tempfile::tempdir().unwrap());
        (0..4).for_each(|_| node.submit(40, 1_000));
        node
    }

    fn applied(&self) -> u64 {
        self.store.applied().map_or(0, |(at, _)| at.index)
    }

    fn commit(&mut self, change: impl FnOnce(&mut StateBatch<'_>, &mut Bodies)) {
        let (mut batch, index) = (self.store.writer(), self.applied() + 1);
        change(&mut batch, &mut self.bodies);
        batch.allow_rows();
        self.store.commit(batch, Applied { index, term: 1 }, Some(&ConfState::default())).unwrap();
        self.history.insert(index, self.bodies.clone());
    }

    /// Stores bodies numbered from 50 times the entry's index. The entry is truncated at once, so only pins keep it.
    fn submit(&mut self, count: usize, bytes: usize) {
        let (index, mut data) = (self.log.load(1).last_index + 1, vec![0_u8; count * (bytes + 3)]);
        SmallRng::seed_from_u64(index).fill_bytes(&mut data);
        let (data, seqs) = (Bytes::from(data), index * 50..index * 50 + count as u64);
        let entries = [Entry { index, term: 1, data: data.clone(), ..Entry::default() }];
        self.log.append(&[ShardAppend { shard: 1, entries: &entries, ..ShardAppend::default() }]).unwrap();
        let sources = [Source { at: Position { index, term: 1 }, seqs: seqs.clone(), data: data.clone() }];
        self.commit(|batch, bodies| {
            for (seq, job) in seqs.zip(data.chunks(bytes + 3)) {
                batch.put_body_from(seq, &job[3..], &sources);
                bodies.insert(seq, data.slice_ref(&job[3..]));
            }
        });
        self.log.truncate_prefix(1, index, 1).unwrap();
    }

    fn delete(&mut self, mut which: impl FnMut(u64) -> bool) {
        self.commit(|batch, bodies| {
            bodies.extract_if(.., |seq, _| which(*seq)).for_each(|(seq, _)| batch.delete_body(seq));
        });
    }

    /// Continues from a copy of the files, without what was not flushed.
    fn crash(self) -> Node {
        let image = tempfile::tempdir().unwrap();
        let (from, to) = (self.data.path().join(STATE), image.path().join(STATE));
        copy_files(&self.data.path().join("log"), &image.path().join("log"));
        copy_files(&from, &to);
        // A compaction may replace tables while they are being copied.
        for _ in 0..10 {
            if StateStore::open_read_only(&to, 1, &self.shared).is_ok_and(|copy| copy.damaged_blocks().is_empty()) {
                break;
            }
            copy_files(&from, &to);
        }
        let mut node = Node::open(image);
        node.bodies = self.history.get(&node.applied()).cloned().unwrap_or_default();
        node.history = self.history.clone();
        node
    }
}

fn check(store: &StateStore, expected: &Bodies) {
    let mut found = Bodies::new();
    let walked = store.for_each_body(|seq, body| {
        assert!(found.insert(seq, Bytes::copy_from_slice(body)).is_none(), "body {seq} is stored twice");
        Ok(())
    });
    walked.unwrap();
    assert!(found == *expected, "found {:?}, expected {:?}", found.keys(), expected.keys());
    let seqs: Vec<u64> = expected.keys().flat_map(|&seq| [seq, seq + 1]).collect();
    for seqs in seqs.chunks(50) {
        for (seq, body) in seqs.iter().zip(store.bodies(seqs).unwrap()) {
            assert!(body.as_ref() == expected.get(seq), "body {seq}");
        }
    }
}

#[test]
fn long_runs_of_bodies_are_read_from_any_offset() {
    let mut node = Node::open(tempfile::tempdir().unwrap());
    node.submit(50, 3_001);
    for first in 50..60 {
        let read = node.store.bodies(&(first..100).collect::<Vec<u64>>()).unwrap();
        assert!(read.iter().flatten().eq(node.bodies.range(first..).map(|(_, body)| body)), "from {first}");
    }
}

#[test]
fn bodies_survive_crashes_and_the_reuse_of_segments() {
    let (mut node, mut rng) = (Node::with_backlog(), SmallRng::seed_from_u64(1));
    for _ in 0..200 {
        match rng.random_range(0..16) {
            0..=5 => node.submit(rng.random_range(1..=50), rng.random_range(100..1_200)),
            6 | 7 => node.delete(|_| rng.random_bool(0.6)),
            8 => node.delete(|_| true),
            9 => node.commit(|batch, bodies| {
                for (seq, body) in bodies.iter_mut().step_by(7) {
                    if rng.random_bool(0.5) {
                        batch.delete_body(*seq);
                    }
                    *body = Bytes::from_static(b"replaced");
                    batch.put_body(*seq, body);
                }
            }),
            10 => node.commit(|batch, bodies| {
                if let Some((seq, _)) = bodies.pop_last() {
                    batch.put_body(seq, b"replaced, then deleted");
                    batch.delete_body(seq);
                }
            }),
            11 | 12 => node.store.flush().unwrap(),
            13 | 14 => {
                Cleaner::new(SEGMENT_BYTES as u64).pass(&node.log, vec![node.store.clone()], URGENT, Instant::now());
            }
            _ => node = node.crash(),
        }
        node.log.reclaim();
        check(&node.store, &node.bodies);
    }
    node.delete(|_| true);
    node.store.flush().unwrap();
    assert!(node.store.pinned_segments().is_empty());
}

#[test]
fn a_segment_is_reused_only_after_the_deletion_of_its_bodies_is_flushed() {
    let mut node = Node::with_backlog();
    node.store.flush().unwrap();
    node.delete(|_| true);
    node.log.reclaim();
    (0..4).for_each(|_| node.submit(40, 1_000));
    let mut node = node.crash();
    assert_eq!(node.bodies.keys().next(), Some(&50));
    check(&node.store, &node.bodies);

    let spares = node.log.files().1;
    node.commit(|batch, bodies| bodies.keys().for_each(|seq| batch.keep_body(1, *seq)));
    node.store.drop_ended_before(2, &[]).unwrap();
    node.store.flush().unwrap();
    node.log.reclaim();
    assert_eq!(node.log.files().1, spares + 4);
}

#[test]
fn retained_bytes_are_those_of_the_files() {
    let (mut node, mut cleaner) = (Node::with_backlog(), Cleaner::new(16 << 20));
    let files = fs::read_dir(node.data.path().join("log")).unwrap();
    let all: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    let retained = cleaner.retained_bytes(&node.log);
    assert!((80_000..all).contains(&retained), "{retained} of {all}");
    assert_eq!(cleaner.retained_bytes(&node.log), retained);
    node.delete(|_| true);
    node.store.flush().unwrap();
    assert_eq!(cleaner.retained_bytes(&node.log), 0);
}

#[test]
fn only_segments_that_stay_sparse_are_cleaned() {
    let (mut node, mut cleaner, start) = (Node::with_backlog(), Cleaner::new(SEGMENT_BYTES as u64), Instant::now());
    node.delete(|seq| seq < 85);
    for (pass, oldest) in (0_u32..).zip([(1, 5_000), (1, 0), (1, 0), (2, 40_000), (2, 40_000)]) {
        cleaner.pass(&node.log, vec![node.store.clone()], CALM, start + PATIENCE * pass);
        assert_eq!(node.store.pinned_segments()[0], oldest, "pass {pass}");
        check(&node.store, &node.bodies);
    }
}

#[test]
fn a_checkpoint_has_its_bodies_without_the_log() {
    let (mut node, elsewhere) = (Node::with_backlog(), tempfile::tempdir().unwrap());
    node.submit(10, 20);
    node.submit(10, 500);
    node.delete(|seq| seq % 3 == 1);
    let made = node.store.checkpoint(&elsewhere.path().join("copy"), &node.shared).unwrap();
    assert_eq!((made.applied.index, fs::read_dir(elsewhere.path()).unwrap().count()), (node.applied(), 1));
    let copy = StateStore::open(&made.dir, 1, &node.shared).unwrap();
    assert!(copy.pinned_segments().is_empty());
    check(&copy, &node.bodies);
    check(&node.store, &node.bodies);
}

#[test]
fn a_checkpoint_that_would_fill_the_disk_stops_and_leaves_nothing() {
    let (mut node, elsewhere) = (Node::with_backlog(), tempfile::tempdir().unwrap());
    (0..26).for_each(|_| node.submit(40, 1_000));
    let strict = SharedRocks::new(&SharedOptions { free_bytes_min: 1 << 60, ..SharedOptions::default() }).unwrap();
    let dir = elsewhere.path().join("copy");
    let Err(error) = node.store.checkpoint(&dir, &strict) else { panic!("the copy ignored the limit") };
    assert!(error.is_no_space() && error.to_string().contains("shard 1 needs up to 2 MiB"), "{error}");
    assert_eq!(fs::read_dir(elsewhere.path()).unwrap().count(), 0);
    assert!(!node.store.is_damaged());

    node.store.checkpoint(&dir, &node.shared).unwrap();
    check(&StateStore::open(&dir, 1, &node.shared).unwrap(), &node.bodies);
}

#[test]
fn body_files_carry_the_bodies_of_a_checkpoint_without_using_the_disk() {
    let (mut node, received) = (Node::with_backlog(), tempfile::tempdir().unwrap());
    node.submit(10, 20);
    node.delete(|seq| seq % 7 == 1);
    let (dir, before) = (node.data.path().join("copy"), node.bodies.clone());
    let (made, bodies) = node.store.checkpoint_with_body_files(&dir, &node.shared).unwrap();
    assert!(made.files.iter().filter(|(name, _)| !dir.join(name).exists()).count() > 1);
    // The jobs end during the transfer.
    node.delete(|_| true);
    node.store.flush().unwrap();
    node.log.reclaim();
    (0..4).for_each(|_| node.submit(40, 1_000));

    for (name, bytes) in &made.files {
        let content = bodies.generate(name).unwrap().unwrap_or_else(|| fs::read(dir.join(name)).unwrap());
        assert_eq!(content.len() as u64, *bytes, "{name}");
        fs::write(received.path().join(name), content).unwrap();
    }
    BodyFiles::import(received.path(), &made.files, 1, &node.shared).unwrap();
    let copy = StateStore::open(received.path(), 1, &node.shared).unwrap();
    assert!(copy.pinned_segments().is_empty());
    check(&copy, &before);
}

#[test]
fn a_linked_copy_keeps_its_segments() {
    let mut node = Node::with_backlog();
    let copy = node.store.linked_copy(&node.data.path().join("copy"), &node.shared).unwrap();
    let before = node.bodies.clone();
    node.delete(|_| true);
    node.store.flush().unwrap();
    node.log.reclaim();
    (0..4).for_each(|_| node.submit(40, 1_000));
    check(&copy, &before);
}

#[test]
fn a_missing_segment_damages_the_replica() {
    let node = Node::with_backlog();
    node.store.flush().unwrap();
    fs::remove_file(&node.log.segments().pin(1).unwrap().path).unwrap();
    assert!(node.crash().store.is_damaged());
}

#[test]
fn reads_and_commits_are_correct_while_segments_are_cleaned_and_reused() {
    let mut node = Node::with_backlog();
    for _ in 0..10 {
        node.delete(|seq| seq % 5 > 1);
        let (store, pinned) = (node.store.clone(), node.store.pinned_segments());
        let (seqs, expected): (Vec<u64>, Vec<Bytes>) =
            node.bodies.clone().into_iter().rev().filter(|(seq, _)| seq % 5 == 1).take(32).unzip();
        let read = || assert!(store.bodies(&seqs).unwrap().iter().flatten().eq(&expected));
        let clean = || {
            for (segment, _) in &pinned {
                while store.move_bodies_from(*segment).unwrap() > 0 {}
            }
            store.flush().unwrap();
        };
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                std::thread::scope(|scope| {
                    scope.spawn(clean);
                    node.delete(|seq| seq % 5 != 1);
                });
                node.log.reclaim();
                (0..4).for_each(|_| node.submit(40, 1_000));
            });
            while !writer.is_finished() {
                read();
            }
        });
        check(&store, &node.bodies);
        store.flush().unwrap();
        assert_eq!(store.pinned_segments().len(), 4, "only the new bodies are in the log");
    }
}

#[test]
fn the_bodies_of_a_state_that_was_not_opened_can_be_preserved() {
    let Node { store, log, shared, data, bodies, .. } = Node::with_backlog();
    store.flush().unwrap();
    drop((store, log));
    let log = SegmentLog::open_retaining(&data.path().join("log"), &LogOptions::default()).unwrap();
    log.segments().preserve();
    log.reclaim();
    // This write begins a segment, for which it would reuse a file.
    log.remove(1).unwrap();
    check(&StateStore::open_read_only(&data.path().join(STATE), 1, &shared).unwrap(), &bodies);

    log.segments().stop_preserving();
    log.reclaim();
    assert!(log.segments().pin(1).is_none());
}

#[test]
fn a_log_may_retain_more_segments_than_the_limit_of_open_files() {
    let (dir, options) = (tempfile::tempdir().unwrap(), LogOptions { segment_bytes: SEGMENT_BYTES });
    // The first write after each start begins a segment.
    (0..32).for_each(|_| SegmentLog::open_retaining(dir.path(), &options).unwrap().remove(1).unwrap());
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    let in_use = fs::read_dir("/proc/self/fd").unwrap().count() as u64;
    setrlimit(Resource::RLIMIT_NOFILE, in_use + 16, hard).unwrap();
    let opened = SegmentLog::open_retaining(dir.path(), &options);
    setrlimit(Resource::RLIMIT_NOFILE, soft, hard).unwrap();
    let segments = opened.unwrap().segments();
    assert!((1..=32).all(|number| segments.pin(number).is_some()));
}
