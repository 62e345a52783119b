//! Packs and deleted ranges, against ordered maps.

use crate::keys::EndedKind::{self, Job, Task};
use crate::state::{Applied, StateBatch, StateStore};
use crate::{SharedOptions, SharedRocks};
use bytes::Bytes;
use moso_queue::meta::limits::DAY_MS;
use raft::eraftpb::ConfState;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const NUMBERS: u64 = 400;

/// Day and record, by number.
type Archive = BTreeMap<u64, (u16, Bytes)>;

fn kind(seq: u64) -> EndedKind {
    if seq % 50 == 1 || seq < 100 && seq % 2 == 1 { Task } else { Job }
}

pub fn open() -> (tempfile::TempDir, StateStore) {
    let folder = tempfile::tempdir().unwrap();
    let store = StateStore::open(folder.path(), 1, &SharedRocks::new(&SharedOptions::default()).unwrap()).unwrap();
    (folder, store)
}

pub fn commit(store: &StateStore, batch: StateBatch<'_>, index: u64) {
    let members = ConfState { voters: vec![1], ..ConfState::default() };
    store.commit(batch, Applied { index, term: 1 }, Some(&members)).unwrap();
    if index.is_multiple_of(7) {
        store.flush().unwrap();
    }
}

fn some_numbers(rng: &mut SmallRng) -> Vec<u64> {
    let (first, count) = (rng.random_range(1..NUMBERS), rng.random_range(1..120));
    (first..NUMBERS).take(count).filter(|_| rng.random_ratio(49, 50)).collect()
}

fn compare(store: &StateStore, archive: &Archive, rng: &mut SmallRng) {
    let sorted: BTreeSet<_> =
        archive.iter().map(|(&seq, (day, record))| (*day, kind(seq), seq, record.clone())).collect();
    let mut all = Vec::new();
    let read = store.for_each_ended(|day, kind, seq, record| {
        all.push((day, kind, seq, Bytes::copy_from_slice(record)));
        Ok(())
    });
    assert!(read.is_ok() && all.iter().eq(&sorted));
    for wanted in [Job, Task].repeat(10) {
        let (day, seq, limit) = (rng.random_range(9..14), rng.random_range(0..=NUMBERS), rng.random_range(0..90));
        let rows = || sorted.iter().filter(|row| row.1 == wanted).map(|row| (row.0, row.2, row.3.clone()));
        let one = archive.get(&seq).filter(|_| kind(seq) == wanted).cloned();
        assert_eq!(store.ended(wanted, seq, 0..=99).unwrap(), one);
        let after = rows().filter(|row| (row.0, row.1) > (day, seq)).take(limit);
        assert!(after.eq(store.scan_ended(wanted, Some((day, seq)), limit).unwrap()));
        let before = rows().rev().filter(|row| (row.0, row.1) < (day, seq)).take(limit);
        assert!(before.eq(store.newest_ended(wanted, Some((day, seq)), limit).unwrap()));
        let (numbered, among) = (rows().map(|row| (row.1, row.2)), seq..seq + limit as u64);
        match wanted {
            Job => assert!(numbered.filter(|row| among.contains(&row.0)).eq(store.ended_among(among.clone()).unwrap())),
            Task => assert_eq!(store.ended_task_before(seq, 0..=99).unwrap(), numbered.filter(|row| row.0 < seq).max()),
        }
    }
}

#[test]
fn readers_cannot_tell_packs_from_single_rows() {
    for seed in 0..8 {
        let ((_folder, store), mut archive, mut rng) = (open(), Archive::new(), SmallRng::seed_from_u64(seed));
        for index in 1..40 {
            let (mut ended, again) = ([Vec::new(), Vec::new()], rng.random_ratio(1, 3));
            for seq in [some_numbers(&mut rng), some_numbers(&mut rng)].concat() {
                let (day, record) = match archive.contains_key(&seq) {
                    true if again => (archive.remove(&seq).unwrap().0, Bytes::new()),
                    true => continue,
                    false => {
                        let record = format!("{seq} {index}").repeat(if seq % 97 == 0 { 5_000 } else { 100 });
                        archive.entry(seq).or_insert((10 + ((index + seq / 90) / 15) as u16, record.into())).clone()
                    }
                };
                ended[kind(seq) as usize].push((seq, u64::from(day) * DAY_MS, record));
            }
            let mut batch = store.writer();
            batch.put_packed(&ended[0], &ended[1]);
            commit(&store, batch, index);
            compare(&store, &archive, &mut rng);
        }
    }
}

#[test]
fn tasks_of_one_job_share_packs_too() {
    let (_folder, store) = open();
    let ended = |first| (first..100).step_by(2).map(|seq| (seq, DAY_MS, Bytes::from("ended"))).collect::<Vec<_>>();
    let mut batch = store.writer();
    batch.put_packed(&ended(2), &ended(1));
    assert_eq!(batch.len(), 3, "jobs, tasks, and the version of the format");
}

#[test]
fn a_deleted_range_spares_its_neighbours_and_what_comes_back() {
    let ((_folder, store), mut live, mut rng) = (open(), BTreeSet::new(), SmallRng::seed_from_u64(1));
    for index in 1..100 {
        let mut batch = store.writer();
        for _ in 0..3 {
            let seqs = some_numbers(&mut rng);
            if rng.random() {
                seqs.iter().for_each(|&seq| batch.put_body(seq, b"body"));
                seqs.iter().for_each(|&seq| batch.put_job(seq, b"job"));
                live.extend(seqs);
            } else {
                seqs.iter().for_each(|&seq| batch.delete_job(seq));
                seqs.iter().for_each(|&seq| batch.delete_body(seq));
                live.retain(|seq| !seqs.contains(seq));
            }
        }
        commit(&store, batch, index);
        let mut jobs = BTreeSet::new();
        let read = store.for_each_job(|seq, _| {
            jobs.insert(seq);
            Ok(())
        });
        assert!(read.is_ok() && jobs == live);
        let bodies = store.bodies(&(0..NUMBERS).collect::<Vec<_>>()).unwrap();
        assert!((0..NUMBERS).all(|seq| bodies[seq as usize].is_some() == live.contains(&seq)));
    }
}
