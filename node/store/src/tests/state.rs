use crate::keys::EndedKind;
use crate::state::{Applied, StateStore};
use crate::{SharedOptions, SharedRocks, keys};
use bytes::Bytes;
use moso_base::error::Error;
use raft::eraftpb::ConfState;
use std::fs;
use std::path::Path;

const SHARD: u16 = 3;

fn shared() -> SharedRocks {
    SharedRocks::new(&SharedOptions { write_buffer_bytes: 1 << 20, ..SharedOptions::default() }).unwrap()
}

fn open(dir: &Path, shared: &SharedRocks) -> StateStore {
    StateStore::open(dir, SHARD, shared).unwrap()
}

fn at(index: u64) -> Applied {
    Applied { index, term: 1 }
}

fn conf(voters: &[u64]) -> ConfState {
    ConfState { voters: voters.to_vec(), ..ConfState::default() }
}

/// Copies the files of an open database, as a crash would leave them.
pub(super) fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        match fs::copy(entry.path(), to.join(entry.file_name())) {
            // RocksDB has deleted the file in the meantime, because it was no longer needed.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            copied => drop(copied.unwrap()),
        }
    }
}

/// The records that a walk over one kind visits.
fn met<K>(walk: impl FnOnce(&mut dyn FnMut(K, &[u8]) -> Result<(), Error>) -> Result<(), Error>) -> Vec<(K, Vec<u8>)> {
    let mut found = Vec::new();
    let mut add = |key, bytes: &[u8]| {
        found.push((key, bytes.to_vec()));
        Ok(())
    };
    walk(&mut add).unwrap();
    found
}

fn jobs(store: &StateStore) -> Vec<(u64, Vec<u8>)> {
    met(|add| store.for_each_job(add))
}

#[test]
fn records_of_each_kind_come_back_and_go() {
    let (dir, shared) = (tempfile::tempdir().unwrap(), shared());
    let store = open(&dir.path().join("3-1"), &shared);
    assert_eq!(store.applied(), None);
    let mut batch = store.writer();
    assert!(batch.is_empty());
    for seq in [1, 2, 1 << 39] {
        batch.put_job(seq, b"job");
        batch.put_body(seq, format!("body {seq}").as_bytes());
    }
    batch.put_task(9, b"task");
    batch.put_task(10, b"task");
    batch.put_class(5, b"class");
    batch.put_class(6, b"class");
    batch.put_meta(1, b"meta");
    for first in 0..5 {
        batch.put_dedup(&[first; 16], &[first; 16]);
    }
    store.commit(batch, at(1), Some(&conf(&[1, 2, 3]))).unwrap();
    let mut batch = store.writer();
    batch.delete_job(2);
    batch.delete_body(2);
    batch.delete_task(9);
    batch.delete_class(5);
    batch.delete_dedup_below(&[2; 16]);
    store.commit(batch, at(2), None).unwrap();
    let mut batch = store.writer();
    batch.delete_dedup_below(&[1; 16]);
    batch.delete_dedup_below(&[3; 16]);
    store.commit(batch, at(3), None).unwrap();
    drop(store);

    let store = open(&dir.path().join("3-1"), &shared);
    assert_eq!(store.applied(), Some((at(3), conf(&[1, 2, 3]))));
    assert_eq!(jobs(&store), [(1, b"job".to_vec()), (1 << 39, b"job".to_vec())]);
    assert_eq!(met(|add| store.for_each_task(add)), [(10, b"task".to_vec())]);
    assert_eq!(met(|add| store.for_each_class(add)), [(6, b"class".to_vec())]);
    let submissions = met(|add| store.for_each_dedup(|id, record| add(id, &record)));
    assert_eq!(submissions, [3, 4].map(|byte| ([byte; 16], vec![byte; 16])));
    assert_eq!(store.meta(1).unwrap(), Some(Bytes::from_static(b"meta")));
    assert_eq!(store.meta(2).unwrap(), None);
    assert_eq!(store.body(1).unwrap(), Some(Bytes::from_static(b"body 1")));
    let bodies = store.bodies(&[1 << 39, 2, 1]).unwrap();
    assert_eq!(bodies, [Some(format!("body {}", 1u64 << 39).into()), None, Some("body 1".into())]);
    assert!(matches!(store.bodies(&[0; 5_000]), Err(Error::Contract { .. })));
}

#[test]
fn neighbouring_bodies_are_read_as_single_ones_are() {
    let (dir, shared) = (tempfile::tempdir().unwrap(), shared());
    let store = open(dir.path(), &shared);
    let mut batch = store.writer();
    (1..200).filter(|seq| seq % 7 != 0).for_each(|seq| batch.put_body(seq, format!("body {seq}").as_bytes()));
    store.commit(batch, at(1), Some(&conf(&[1]))).unwrap();
    store.flush().unwrap();
    let mut batch = store.writer();
    (50..90).chain([100]).for_each(|seq| batch.delete_body(seq));
    batch.put_body(60, b"again");
    store.commit(batch, at(2), None).unwrap();
    for seqs in [0..210, 7..29, 52..101, 61..89, 190..230] {
        for skipped in [3, 1_000] {
            let seqs: Vec<u64> = seqs.clone().filter(|seq| seq % skipped != 1).collect();
            let single: Vec<_> = seqs.iter().map(|seq| store.body(*seq).unwrap()).collect();
            assert_eq!(store.bodies(&seqs).unwrap(), single, "{seqs:?}");
        }
    }
}

#[test]
fn a_walk_ends_with_the_first_error() {
    let (dir, shared) = (tempfile::tempdir().unwrap(), shared());
    let store = open(dir.path(), &shared);
    let mut batch = store.writer();
    (0..5).for_each(|seq| batch.put_job(seq, b""));
    store.commit(batch, at(1), Some(&conf(&[1]))).unwrap();
    let mut met = 0;
    let stop = |_: u64, _: &[u8]| {
        met += 1;
        Err(Error::damaged(SHARD, "job record", 0, "test"))
    };
    assert!(matches!(store.for_each_job(stop), Err(Error::Damaged { .. })));
    assert_eq!(met, 1);
}

#[test]
fn commits_do_not_go_back_and_begin_with_a_configuration() {
    let (dir, shared) = (tempfile::tempdir().unwrap(), shared());
    let store = open(dir.path(), &shared);
    assert!(matches!(store.commit(store.writer(), at(1), None), Err(Error::Contract { .. })));
    store.commit(store.writer(), at(5), Some(&conf(&[1]))).unwrap();
    assert!(matches!(store.commit(store.writer(), at(4), None), Err(Error::Contract { .. })));
    store.commit(store.writer(), at(6), Some(&conf(&[1, 2]))).unwrap();
    store.commit(store.writer(), at(7), None).unwrap();
    assert_eq!(store.applied(), Some((at(7), conf(&[1, 2]))));
}

#[test]
fn only_what_is_flushed_counts_as_durable() {
    let (dir, shared) = (tempfile::tempdir().unwrap(), shared());
    let store = open(dir.path(), &shared);
    assert_eq!(store.durable_applied().unwrap(), None);
    let mut batch = store.writer();
    batch.put_job(1, &[0; 1000]);
    batch.put_body(1, &[0; 100_000]);
    store.commit(batch, at(1), Some(&conf(&[1]))).unwrap();
    assert_eq!(store.durable_applied().unwrap(), None);
    assert!(shared.memtable_bytes() > 100_000);
    store.flush().unwrap();
    assert_eq!(store.durable_applied().unwrap(), Some(at(1)));
    store.commit(store.writer(), at(2), None).unwrap();
    assert_eq!(store.durable_applied().unwrap(), Some(at(1)));
    // What is committed during the flush must not count.
    std::thread::scope(|scope| {
        let flush = scope.spawn(|| store.flush());
        store.commit(store.writer(), at(3), None).unwrap();
        flush.join().unwrap().unwrap();
    });
    let durable = store.durable_applied().unwrap().unwrap();
    assert!(durable == at(2) || durable == at(3));
    store.flush().unwrap();
    assert_eq!(store.durable_applied().unwrap(), Some(at(3)));
}

/// Applies an entry that writes to all column families and replaces job 0.
fn apply(store: &StateStore, index: u64) {
    let mut batch = store.writer();
    batch.put_job(0, &index.to_be_bytes());
    batch.put_job(index, &[index as u8; 300]);
    batch.put_body(index, &vec![index as u8; 20 << 10]);
    batch.put_history(1, index, index, 0, b"row");
    batch.put_ended_job(1, index, b"ended");
    if index > 10 {
        batch.delete_job(index - 10);
    }
    store.commit(batch, at(index), (index == 1).then(|| conf(&[1])).as_ref()).unwrap();
}

/// Checks that the store has exactly the effects of the entries up to its applied index. Returns that index.
fn check_prefix(store: &StateStore) -> u64 {
    let applied = store.applied().map_or(0, |(applied, _)| applied.index);
    let expected: Vec<_> =
        (applied.saturating_sub(9).max(1)..=applied).map(|index| (index, vec![index as u8; 300])).collect();
    let mut found = jobs(store);
    if applied > 0 {
        assert_eq!(found.remove(0), (0, applied.to_be_bytes().to_vec()));
    }
    assert_eq!(found, expected);
    let ended: Vec<u64> = store.scan_ended(EndedKind::Job, None, usize::MAX).unwrap().iter().map(|job| job.1).collect();
    assert_eq!(ended, (1..=applied).collect::<Vec<_>>());
    for index in 1..=applied + 1 {
        assert_eq!(store.body(index).unwrap().is_some(), index <= applied, "body {index}");
        assert_eq!(store.history(index, 0..=9, 9).unwrap().len(), usize::from(index <= applied), "row {index}");
    }
    applied
}

#[test]
fn a_crash_image_is_a_prefix_that_knows_its_length() {
    let options = SharedOptions { write_buffer_bytes: 512 << 10, ..SharedOptions::default() };
    let (dir, shared) = (tempfile::tempdir().unwrap(), SharedRocks::new(&options).unwrap());
    let live = dir.path().join("live");
    let store = open(&live, &shared);
    let mut durable = 0;
    for round in 0..8 {
        // Bodies of 20 KiB exceed their memtable of 1 MiB, so RocksDB also flushes some rounds by itself.
        for index in 1..=40 {
            apply(&store, round * 40 + index);
        }
        if round % 3 == 1 {
            store.flush().unwrap();
            assert_eq!(store.durable_applied().unwrap(), Some(at(round * 40 + 40)));
        }
        let at_least = store.durable_applied().unwrap().map_or(0, |applied| applied.index);
        let image = dir.path().join(format!("image-{round}"));
        // If a flush ends during the copy, the manifest may not match the tables, and RocksDB refuses to open the copy.
        // Then try again.
        let crashed = loop {
            let _ = fs::remove_dir_all(&image);
            copy_files(&live, &image);
            if let Ok(store) = StateStore::open(&image, SHARD, &shared) {
                break store;
            }
        };
        let found = check_prefix(&crashed);
        assert!(found >= at_least && found <= round * 40 + 40, "{found} of at least {at_least}");
        durable = durable.max(found);
    }
    assert!(durable >= 240, "the explicit flushes reach 320, RocksDB's own some more: {durable}");
    assert_eq!(check_prefix(&store), 320);
}

#[test]
fn the_archive_is_read_by_day_and_dropped_by_day() {
    let (dir, shared) = (tempfile::tempdir().unwrap(), shared());
    let store = open(dir.path(), &shared);
    let mut batch = store.writer();
    for day in [100, 101, 103, u16::MAX] {
        for seq in [1, 7] {
            batch.put_ended_job(day, u64::from(day) * 10 + seq, &day.to_be_bytes());
            batch.put_ended_task(day, u64::from(day) * 10 + seq + 1, b"task");
            for n in 0..3 {
                batch.put_history(day, seq, 50, n, b"row");
            }
        }
    }
    store.commit(batch, at(1), Some(&conf(&[1]))).unwrap();
    store.flush().unwrap();

    assert_eq!(
        store.ended(EndedKind::Job, 1011, 0..=u16::MAX).unwrap(),
        Some((101, Bytes::copy_from_slice(&[0, 101])))
    );
    assert_eq!(store.ended(EndedKind::Job, 1011, 102..=u16::MAX).unwrap(), None);
    assert_eq!(store.ended(EndedKind::Job, 1012, 0..=u16::MAX).unwrap(), None);
    assert_eq!(store.ended(EndedKind::Task, 1012, 101..=101).unwrap(), Some((101, Bytes::from_static(b"task"))));
    let rows = store.history(7, 101..=103, 100).unwrap();
    let places: Vec<_> = rows.iter().map(|row| (row.day, row.index, row.n)).collect();
    assert_eq!(places, [(101, 50, 0), (101, 50, 1), (101, 50, 2), (103, 50, 0), (103, 50, 1), (103, 50, 2)]);
    assert_eq!(store.history(7, 0..=u16::MAX, 4).unwrap().len(), 4);

    let mut walked = Vec::new();
    let mut after = None;
    loop {
        let page = store.scan_ended(EndedKind::Job, after, 3).unwrap();
        let Some((day, seq, _)) = page.last() else {
            break;
        };
        after = Some((*day, *seq));
        walked.extend(page.into_iter().map(|job| (job.0, job.1)));
    }
    let max = u64::from(u16::MAX) * 10;
    let of = |day: u16| (day, u64::from(day) * 10);
    let expected: Vec<_> = [of(100), of(101), of(103), (u16::MAX, max)]
        .into_iter()
        .flat_map(|(day, base)| [(day, base + 1), (day, base + 7)])
        .collect();
    assert_eq!(walked, expected);
    let newest = |before| store.newest_ended(EndedKind::Job, before, 3).unwrap().into_iter().map(|job| (job.0, job.1));
    assert!(newest(None).eq(expected.iter().rev().take(3).copied()));
    assert!(newest(Some(expected[3])).eq(expected[..3].iter().rev().copied()));

    store.drop_ended_before(103, &[]).unwrap();
    assert_eq!(store.scan_ended(EndedKind::Job, None, 100).unwrap().first().map(|job| job.0), Some(103));
    assert_eq!(store.ended(EndedKind::Job, 1011, 0..=u16::MAX).unwrap(), None);
    assert_eq!(store.ended(EndedKind::Task, 1038, 0..=u16::MAX).unwrap().map(|(day, _)| day), Some(103));
    assert_eq!(store.history(7, 0..=u16::MAX, 100).unwrap().len(), 6);
}

#[test]
fn what_ended_is_read_in_order_however_it_was_written() {
    const DAY_MS: u64 = 86_400_000;
    let (dir, shared) = (tempfile::tempdir().unwrap(), shared());
    let ends = [(5, 9), (5, 3), (7, 4), (DAY_MS, 1), (DAY_MS, 2)];
    // Each replica writes after other entries.
    for (replica, cuts) in [&[1][..], &[2, 4], &[]].into_iter().enumerate() {
        let store = open(&dir.path().join(format!("3-{replica}")), &shared);
        let mut from = 0;
        for &to in cuts.iter().chain(&[ends.len()]) {
            let mut batch = store.writer();
            for same in ends[from..to].chunk_by(|a, b| a.0 == b.0) {
                let seqs: Vec<u8> = same.iter().flat_map(|(_, seq): &(u64, u64)| seq.to_be_bytes()).collect();
                batch.put_order((same[0].0 / DAY_MS) as u16, EndedKind::Job, same[0].0, to as u64, &seqs);
            }
            batch.put_history(0, 77, 1, 0, b"row");
            store.commit(batch, at(to as u64), Some(&conf(&[1]))).unwrap();
            from = to;
        }
        assert_eq!(store.order(EndedKind::Job, 0, 100).unwrap(), ends);
        assert_eq!(store.order(EndedKind::Job, 6, 100).unwrap(), ends[2..]);
        assert_eq!(store.order(EndedKind::Job, 6, 1).unwrap(), ends[2..3]);
        assert_eq!(store.order(EndedKind::Task, 0, 100).unwrap(), []);
        assert_eq!(met(|add| store.for_each_row(|_, seq, bytes| add(seq, bytes))), [(77, b"row".to_vec())]);
    }
}

#[test]
fn kept_bodies_go_with_their_day_unless_the_job_runs_again_or_is_spared() {
    let (dir, shared) = (tempfile::tempdir().unwrap(), shared());
    let store = open(dir.path(), &shared);
    let mut batch = store.writer();
    for seq in 1..=5 {
        let day = 100 + seq as u16;
        batch.put_body(seq, b"body");
        batch.put_ended_job(day, seq, b"failed");
        batch.keep_body(day, seq);
    }
    // Job 2 runs again.
    batch.put_ended_job(102, 2, b"");
    store.commit(batch, at(1), Some(&conf(&[1]))).unwrap();
    let left = || (1..=5).filter(|&seq| store.body(seq).unwrap().is_some()).collect::<Vec<u64>>();
    for (day, expected) in [(101, &[1, 2, 3, 4, 5][..]), (103, &[2, 3, 4, 5]), (106, &[2, 3, 4])] {
        store.drop_ended_before(day, &[3..4, 4..5]).unwrap();
        assert_eq!(left(), expected, "from day {day}");
    }
    let ended: Vec<u64> = store.ended_among(2..5).unwrap().into_iter().map(|(seq, _)| seq).collect();
    assert_eq!(ended, [3, 4]);
}

#[test]
fn where_no_day_is_to_be_dropped_nothing_is_written() {
    let (dir, shared) = (tempfile::tempdir().unwrap(), shared());
    let store = open(dir.path(), &shared);
    for (index, day) in [(1, 103u16), (2, 104), (3, 105)] {
        let mut batch = store.writer();
        batch.put_ended_job(day, index, b"job");
        batch.put_history(day, index, index, 0, b"row");
        store.commit(batch, at(index), (index == 1).then(|| conf(&[1])).as_ref()).unwrap();
        store.drop_ended_before(103, &[]).unwrap();
        store.flush().unwrap();
    }
    drop(store);
    // The table of a deletion would begin at the first key.
    let first_days = || {
        let names = ["default", "hot", "body", "hist", "arch"];
        let db = rocksdb::DB::open_cf(&rocksdb::Options::default(), dir.path(), names).unwrap();
        let mut files = db.live_files().unwrap();
        files.retain(|file| ["hist", "arch"].contains(&file.column_family_name.as_str()));
        files.iter().map(|file| file.start_key.as_ref().map(|key| [key[0], key[1]])).collect::<Vec<_>>()
    };
    let days = first_days();
    assert!(!days.is_empty() && days.iter().all(|day| *day >= Some(103u16.to_be_bytes())), "{days:?}");
    let store = open(dir.path(), &shared);
    store.drop_ended_before(105, &[]).unwrap();
    assert_eq!(store.scan_ended(EndedKind::Job, None, 10).unwrap().iter().map(|job| job.0).collect::<Vec<_>>(), [105]);
    store.drop_ended_before(106, &[]).unwrap();
    assert!(store.scan_ended(EndedKind::Job, None, 10).unwrap().is_empty());
}

#[test]
fn a_newer_format_and_damage_are_refused() {
    let (dir, shared) = (tempfile::tempdir().unwrap(), shared());
    let edit = |key: &[u8], value: Option<&[u8]>| {
        let names = ["default", "hot", "body", "hist", "arch"];
        let db = rocksdb::DB::open_cf(&rocksdb::Options::default(), dir.path(), names).unwrap();
        let hot = db.cf_handle("hot").unwrap();
        match value {
            Some(value) => db.put_cf(hot, key, value).unwrap(),
            None => db.delete_cf(hot, key).unwrap(),
        }
    };
    let store = open(dir.path(), &shared);
    store.commit(store.writer(), at(1), Some(&conf(&[1]))).unwrap();
    drop(store);
    edit(&keys::FORMAT, Some(&5u32.to_be_bytes()));
    assert!(matches!(StateStore::open(dir.path(), SHARD, &shared), Err(Error::NewerFormat { found: 5, .. })));
    edit(&keys::FORMAT, None);
    assert!(matches!(StateStore::open(dir.path(), SHARD, &shared), Err(Error::Damaged { .. })));
    edit(&keys::FORMAT, Some(&1u32.to_be_bytes()));
    edit(&keys::CONF_STATE, Some(b"?"));
    assert!(matches!(StateStore::open(dir.path(), SHARD, &shared), Err(Error::Damaged { .. })));
    edit(&keys::CONF_STATE, None);
    assert!(matches!(StateStore::open(dir.path(), SHARD, &shared), Err(Error::Damaged { .. })));
}

#[test]
fn submissions_share_rows_and_are_deleted_exactly() {
    let (dir, shared) = (tempfile::tempdir().unwrap(), shared());
    let (store, mut model) = (open(dir.path(), &shared), std::collections::BTreeMap::new());
    let random = |seed: u64| u128::from(moso_queue::base::hash::mix(seed));
    for index in 1..=300 {
        // About 2 s of IDs are in use at a time, and some of them lie below an earlier deletion.
        let id = |nth: u64| {
            let noise = random(index * 1_000 + nth);
            ((u128::from(index) * 40 + noise % 2_000) << 80 | noise).to_be_bytes()
        };
        let mut batch = store.writer();
        if index % 7 == 0 {
            batch.delete_dedup_below(&id(0));
            model = model.split_off(&id(0));
        }
        if index % 11 == 0 {
            batch.delete_dedup_from(&id(1));
            model.split_off(&id(1));
        }
        for nth in 2..if index % 50 == 0 { 1_000 } else { 20 } {
            batch.put_dedup(&id(nth), &[nth as u8; 16]);
            model.insert(id(nth), vec![nth as u8; 16]);
        }
        store.commit(batch, at(index), Some(&conf(&[1]))).unwrap();
        let mut stored = met(|add| store.for_each_dedup(|id, record| add(id, &record)));
        stored.sort();
        assert!(stored.into_iter().eq(model.clone()), "after write {index}");
    }
}
